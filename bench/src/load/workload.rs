//! Operation mixes: approximations of YCSB A to F, and one workload per CRDT type.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::contended;
use super::keys::Distribution;

/// Number of register fields in a map. Each map also has one counter field.
pub const FIELDS: u32 = 4;

/// An operation kind, as listed in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Update,
    Insert,
    Delete,
    Scan,
    ReadModifyWrite,
    Increment,
    ReadCounter,
    AddMember,
    RemoveMember,
    Members,
    Contains,
    SetField,
    GetField,
    IncrementField,
    ReadSiblings,
    WriteSiblings,
}

impl Kind {
    pub const ALL: [Kind; 17] = [
        Kind::Read,
        Kind::Update,
        Kind::Insert,
        Kind::Delete,
        Kind::Scan,
        Kind::ReadModifyWrite,
        Kind::Increment,
        Kind::ReadCounter,
        Kind::AddMember,
        Kind::RemoveMember,
        Kind::Members,
        Kind::Contains,
        Kind::SetField,
        Kind::GetField,
        Kind::IncrementField,
        Kind::ReadSiblings,
        Kind::WriteSiblings,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Read => "read",
            Kind::Update => "update",
            Kind::Insert => "insert",
            Kind::Delete => "delete",
            Kind::Scan => "scan",
            Kind::ReadModifyWrite => "read-modify-write",
            Kind::Increment => "increment",
            Kind::ReadCounter => "read counter",
            Kind::AddMember => "add member",
            Kind::RemoveMember => "remove member",
            Kind::Members => "read members",
            Kind::Contains => "contains",
            Kind::SetField => "set field",
            Kind::GetField => "get field",
            Kind::IncrementField => "increment field",
            Kind::ReadSiblings => "read siblings",
            Kind::WriteSiblings => "write sibling",
        }
    }

    pub fn is_read(self) -> bool {
        use Kind::*;
        matches!(self, Read | Scan | ReadCounter | Members | Contains | GetField | ReadSiblings)
    }

    /// Returns true if the operation is a single request, and false if it reads before it writes.
    pub fn is_single(self) -> bool {
        !matches!(self, Kind::ReadModifyWrite | Kind::WriteSiblings)
    }
}

/// An operation as the recorder counts it: a [`Kind`], or a step of a workload whose clients compete for keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Label {
    pub name: &'static str,
    pub is_read: bool,
}

impl Label {
    pub const fn write(name: &'static str) -> Self {
        Self { name, is_read: false }
    }
}

impl From<Kind> for Label {
    fn from(kind: Kind) -> Self {
        Self { name: kind.name(), is_read: kind.is_read() }
    }
}

/// The data type stored under the workload's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Model {
    Strings,
    Counters,
    Sets,
    Maps,
    Siblings,
}

/// A weighted mix of operation kinds.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// Description for the report, such as "YCSB A (read 50 %, update 50 %)".
    pub text: String,
    pub model: Model,
    /// Shares that add up to 1.
    shares: Vec<(Kind, f64)>,
    /// The default key distribution.
    pub distribution: Distribution,
}

/// The names that `--workload` accepts, apart from those of [`contended`].
pub const NAMES: [&str; 11] = ["a", "b", "c", "d", "e", "f", "mix", "counter", "set", "map", "siblings"];

impl Workload {
    /// Builds the named workload. `read_share` is a fraction of all operations, and `delete_share` a fraction of the
    /// string updates.
    pub fn named(name: &str, read_share: Option<f64>, delete_share: f64) -> Result<Self, String> {
        use Kind::*;
        let lower = name.to_ascii_lowercase();
        let zipfian = Distribution::Zipfian(0.99);
        let read = read_share.unwrap_or(0.5);
        let write = 1.0 - read;
        let (model, distribution, shares) = match lower.as_str() {
            "a" => (Model::Strings, zipfian, vec![(Read, 0.5), (Update, 0.5)]),
            "b" => (Model::Strings, zipfian, vec![(Read, 0.95), (Update, 0.05)]),
            "c" => (Model::Strings, zipfian, vec![(Read, 1.0)]),
            "d" => (Model::Strings, Distribution::Latest, vec![(Read, 0.95), (Insert, 0.05)]),
            "e" => (Model::Strings, zipfian, vec![(Scan, 0.95), (Insert, 0.05)]),
            "f" => (Model::Strings, zipfian, vec![(Read, 0.5), (ReadModifyWrite, 0.5)]),
            "mix" => (Model::Strings, zipfian, vec![(Read, read), (Update, write)]),
            "counter" => (Model::Counters, zipfian, vec![(ReadCounter, read), (Increment, write)]),
            "set" => (
                Model::Sets,
                zipfian,
                vec![
                    (Members, read / 2.0),
                    (Contains, read / 2.0),
                    (AddMember, write * 0.6),
                    (RemoveMember, write * 0.4),
                ],
            ),
            "map" => {
                (Model::Maps, zipfian, vec![(GetField, read), (SetField, write * 0.7), (IncrementField, write * 0.3)])
            }
            "siblings" => (Model::Siblings, zipfian, vec![(ReadSiblings, read), (WriteSiblings, write)]),
            _ if contended::ALL_NAMES.contains(&lower.as_str()) => {
                if read_share.is_some() || delete_share > 0.0 {
                    return Err(format!("workload {name} has its own shares: remove --read-share and --delete-share"));
                }
                // Such a workload chooses its own steps, so the open loop sees only one kind.
                let shares = vec![(ReadModifyWrite, 1.0)];
                return Ok(Self { text: lower, model: Model::Strings, shares, distribution: Distribution::Uniform });
            }
            _ => {
                let names = [&NAMES[..], &contended::ALL_NAMES].concat().join(", ");
                return Err(format!("'{name}' is not a workload: use one of {names}"));
            }
        };
        let fixed = lower.len() == 1;
        if fixed && read_share.is_some() {
            return Err(format!(
                "YCSB {} has its own shares: use --workload mix with --read-share",
                name.to_uppercase()
            ));
        }
        let mut shares: Vec<(Kind, f64)> = shares.into_iter().filter(|(_, share)| *share > 0.0).collect();
        if delete_share > 0.0 {
            let at = shares.iter().position(|(kind, _)| *kind == Update).ok_or_else(|| {
                format!("--delete-share takes from the updates, and workload {name} has none: use a, b or mix")
            })?;
            let updates = shares[at].1;
            shares[at].1 = updates * (1.0 - delete_share);
            shares.insert(at + 1, (Delete, updates * delete_share));
        }
        let parts: Vec<String> =
            shares.iter().map(|(kind, share)| format!("{} {} %", kind.name(), Rounded(share * 100.0))).collect();
        let title = if fixed { format!("YCSB {}", name.to_uppercase()) } else { lower };
        Ok(Self { text: format!("{title} ({})", parts.join(", ")), model, shares, distribution })
    }

    pub fn choose(&self, random: &mut SmallRng) -> Kind {
        let mut at = random.random_range(0.0..1.0);
        for (kind, share) in &self.shares {
            if at < *share {
                return *kind;
            }
            at -= share;
        }
        // Reached only through rounding errors.
        self.shares.last().expect("a workload has operations").0
    }

    /// Returns true if the clients compete for keys; see [`contended`].
    pub(crate) fn is_contended(&self) -> bool {
        contended::ALL_NAMES.contains(&self.text.as_str())
    }

    /// Returns true if the workload has scans, which do not use the key distribution.
    pub fn scans(&self) -> bool {
        self.kinds().any(|kind| kind == Kind::Scan)
    }

    pub fn kinds(&self) -> impl Iterator<Item = Kind> + '_ {
        self.shares.iter().map(|(kind, _)| *kind)
    }
}

/// Displays a number with up to two decimals and no trailing zeros.
struct Rounded(f64);

impl std::fmt::Display for Rounded {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "{}", (self.0 * 100.0).round() / 100.0)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn operations_come_in_their_shares() {
        for name in NAMES {
            let workload = Workload::named(name, None, 0.0).expect(name);
            let mut random = SmallRng::seed_from_u64(3);
            let mut times = [0_u32; Kind::ALL.len()];
            for _ in 0..20_000 {
                times[workload.choose(&mut random) as usize] += 1;
            }
            for (kind, share) in &workload.shares {
                let got = f64::from(times[*kind as usize]) / 20_000.0;
                assert!((got - share).abs() < 0.02, "{name}: {} {got} instead of {share}", kind.name());
            }
            assert!((workload.shares.iter().map(|(_, share)| share).sum::<f64>() - 1.0).abs() < 1e-9, "{name}");
        }
    }

    #[test]
    fn description_lists_the_shares() {
        let mix = Workload::named("mix", Some(0.9), 0.1).expect("a mix");
        assert_eq!(mix.text, "mix (read 90 %, update 9 %, delete 1 %)");
        assert_eq!(Workload::named("mix", Some(1.0), 0.0).expect("reads").text, "mix (read 100 %)");
        assert_eq!(Workload::named("A", None, 0.0).expect("a").text, "YCSB A (read 50 %, update 50 %)");
    }

    #[test]
    fn invalid_workload_options_are_rejected() {
        assert!(Workload::named("g", None, 0.0).expect_err("g").contains("use one of a, b"));
        assert!(Workload::named("b", Some(0.5), 0.0).expect_err("b").contains("--workload mix"));
        assert!(Workload::named("counter", None, 0.1).expect_err("counter").contains("has none"));
    }

    #[test]
    fn kinds_are_numbered_as_they_are_listed() {
        for (at, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, at);
        }
    }
}
