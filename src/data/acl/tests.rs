//! Tests of the rules, and property tests of the merge.

use bytes::Bytes;
use proptest::prelude::*;

use super::catalog;
use super::password::{Salt, Secret};
use super::rules::{self, Rule, RuleError};
use super::table::Table;
use super::user::User;
use super::{Action, Category, Missing, printable, user_name};
use crate::data::list::ListOp;
use crate::data::op::{Condition, Key, Op, SetExpiry};

fn try_apply(before: &User, line: &str) -> Result<User, RuleError> {
    let rules: Result<Vec<Rule>, _> = line.split_whitespace().map(|rule| Rule::parse(rule.as_bytes())).collect();
    rules::apply(before, &rules?, Salt::default())
}

fn user(line: &str) -> User {
    try_apply(&User::default(), line).unwrap()
}

fn accepts(user: &User, password: &str) -> bool {
    user.salt.hash(&Secret::of(password.as_bytes())).is_among(&user.passwords)
}

fn rights(user: &User) -> String {
    rules::describe(&[user.key_rules(), user.channel_rules(), user.category_rules()].concat())
}

#[test]
fn an_action_needs_its_category_and_its_pattern() {
    let user = user("on +@read +@write +@pubsub ~app:* %R~shared:* %W~inbox:? &news.*");
    for action in [
        Action::ReadWrite(b"app:1"),
        Action::Read(b"shared:1"),
        Action::Write(b"inbox:1"),
        Action::Channel(b"news.eu"),
        Action::ChannelPattern(b"news.*"),
        Action::Scan,
        Action::Monitor,
    ] {
        assert_eq!(user.permits(action), Ok(()), "{action:?}");
    }
    for (action, missing) in [
        (Action::Read(b"other"), Missing::Key(b"other")),
        (Action::Touch(b"other"), Missing::Key(b"other")),
        (Action::Write(b"shared:1"), Missing::Key(b"shared:1")),
        (Action::ReadWrite(b"inbox:1"), Missing::Key(b"inbox:1")),
        (Action::Write(b"inbox:12"), Missing::Key(b"inbox:12")),
        (Action::ChannelPattern(b"news.e*"), Missing::Channel(b"news.e*")),
        (Action::WriteAll, Missing::Key(b"*")),
        (Action::Admin, Missing::Category(Category::Admin)),
    ] {
        assert_eq!(user.permits(action), Err(missing), "{action:?}");
    }
    let narrowed = try_apply(&user, "-@read").unwrap();
    assert_eq!(narrowed.permits(Action::ReadWrite(b"app:1")), Err(Missing::Category(Category::Read)));
    assert!(narrowed.is_within(&user) && !user.is_within(&narrowed));
}

#[test]
fn later_rules_for_commands_and_categories_override_earlier_ones() {
    for (line, allowed, refused, described) in [
        ("+GET +debug +@geo", "get ping", "mget set", "-@all +get"),
        ("+@stream", "xadd xread xgroup|create", "get", "-@all +@stream"),
        ("+@all -del", "unlink", "del", "+@all -del"),
        ("+@write -flushall +@admin", "flushdb", "flushall", "-@all +@write +@admin -flushall"),
        ("+@admin -flushall +@write", "flushall", "get", "-@all +@write +@admin"),
        ("+flushall -@admin", "ping", "flushall", "-@all"),
        ("-del +@write", "del", "get", "-@all +@write"),
        ("+@hyperloglog -@write", "pfcount", "pfadd get", "-@all +pfcount"),
        ("-@scripting +@read +@hash", "get hset", "eval set", "-@all +@read +@hash -@scripting"),
        ("+config -config|* -config +config|get -@all", "ping", "config|get", "-@all"),
        ("+@all -slowlog", "info", "slowlog|get slowlog|*", "+@all -slowlog"),
        (
            "+@all -@dangerous",
            "del acl|whoami",
            "keys flushall acl|setuser",
            "-@all +@read +@write +@pubsub +@monitor -@dangerous",
        ),
    ] {
        let user = user(line);
        assert!(allowed.split(' ').all(|name| user.may_run(name)), "{line}");
        assert!(!refused.split(' ').any(|name| user.may_run(name)), "{line}");
        assert_eq!(rights(&user), described);
    }
    assert_eq!(user("~* +@all -get").permits(Action::Read(b"k")), Err(Missing::Command("get")));
    assert_eq!(user("~* +@all -@dangerous").permits(Action::ReadWrite(b"k")), Ok(()));
}

fn command_rules() -> impl Strategy<Value = User> {
    let names = "@all @read @write @admin @string @dangerous @slow @scripting get del flushdb ping client client|id";
    let rule =
        ("[+-]", prop::sample::select(names.split(' ').collect::<Vec<_>>())).prop_map(|(sign, name)| sign + name);
    prop::collection::vec(rule, 0..6).prop_map(|rules| user(&rules.join(" ")))
}

#[test]
fn a_write_that_returns_data_needs_both_rights() {
    let key = Key::new("k");
    let set = |old| Op::Set { value: Bytes::new(), expiry: SetExpiry::Never, condition: Condition::Always, old };
    assert_eq!(Action::of(&key, &set(false)), Action::Write(b"k"));
    assert_eq!(Action::of(&key, &Op::List(ListOp::Length)), Action::Read(b"k"));
    for op in [
        set(true),
        Op::GetDelete,
        Op::SetPageRemove { from: 0, limit: 1 },
        Op::List(ListOp::Trim { start: 1, stop: 0 }),
    ] {
        assert_eq!(Action::of(&key, &op), Action::ReadWrite(b"k"), "{op:?}");
    }
}

#[test]
fn passwords_are_added_and_removed_in_every_form() {
    // The SHA-256 of "abc".
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let both = user(&format!("nopass >one #{hash}"));
    assert!(accepts(&both, "one") && accepts(&both, "abc") && !accepts(&both, "ab") && !both.needs_no_password);
    let fingerprint = hex::encode(both.salt.hash(&Secret::of(b"abc")).fingerprint());
    for removal in ["<abc".to_owned(), format!("!{hash}"), format!("!{fingerprint}")] {
        let after = try_apply(&both, &removal).unwrap();
        assert!(accepts(&after, "one") && !accepts(&after, "abc"), "{removal}");
        assert_eq!(try_apply(&after, &removal), Err(RuleError::NoSuchPassword));
    }
    let closed = try_apply(&User::initial_default(), ">one <one").unwrap();
    assert!(!closed.needs_no_password, "removing the last password must not open the user");
}

#[test]
fn off_ends_logins_even_if_on_follows() {
    let before = user("on >old ~* +@read");
    for (line, ends_logins) in [
        ("off", true),
        ("off on", true),
        ("off resetpass >new on", true),
        ("reset", true),
        ("reset on >new", true),
        ("reset on >old >new ~a +@write", false),
        ("<old >new", false),
        ("on -@all", false),
    ] {
        assert_eq!(try_apply(&before, line).unwrap().logouts != before.logouts, ends_logins, "{line}");
    }
}

#[test]
fn rules_for_features_that_tidewater_lacks_change_nothing() {
    assert_eq!(user("on sanitize-payload ~* SKIP-SANITIZE-PAYLOAD clearselectors"), user("on ~*"));
}

#[test]
fn salts_differ_by_user_and_cluster() {
    let hashes = [("shop", "ada"), ("shop", "bob"), ("stage", "ada")]
        .map(|(cluster, name)| Salt::new(cluster, 1, name).hash(&Secret::of(b"same")));
    assert!(hashes[0] != hashes[1] && hashes[0] != hashes[2]);
}

#[test]
fn bad_rules_name_their_cause() {
    let numbered = |prefix: &str, count: usize| (0..count).map(|at| format!("{prefix}{at} ")).collect::<String>();
    for (line, error) in [
        ("hunter2".to_owned(), RuleError::Syntax),
        ("%X~a".to_owned(), RuleError::Syntax),
        ("+@everything".to_owned(), RuleError::UnknownCategory),
        ("+gett".to_owned(), RuleError::UnknownCommand),
        ("-config|sett".to_owned(), RuleError::UnknownCommand),
        ("-auth".to_owned(), RuleError::AlwaysAllowed),
        ("(~a)".to_owned(), RuleError::Selector),
        (">".to_owned(), RuleError::PasswordLength),
        ("#abc".to_owned(), RuleError::BadHash),
        ("~a\u{1b}".to_owned(), RuleError::BadPattern),
        (numbered(">", 9), RuleError::TooManyPasswords),
        (numbered("~", 65), RuleError::TooManyPatterns),
        ("on ".repeat(257), RuleError::TooManyRules),
    ] {
        assert_eq!(try_apply(&User::default(), &line), Err(error), "{line}");
    }
    for name in ["", "a b", "a:b", "a\n", &"a".repeat(65)] {
        assert_eq!(user_name(name.as_bytes()), None, "{name}");
    }
    assert_eq!(printable(b"a\r\n\"\x1b\xffmore", 6), "a\\r\\n\\\"\\x1b\\xff...");
}

#[test]
fn a_deletion_beats_any_number_of_concurrent_changes() {
    let mut left = Table::default();
    left.write(1, "ada", user("on >old ~* +@all"));
    let mut right = left.clone();
    left.write(1, "ada", left.user("ada").deleted());
    for _ in 0..3 {
        right.write(2, "ada", try_apply(&right.user("ada"), "on >new").unwrap());
    }
    let mut both = merged(&left, &right);
    assert!(!both.users().contains_key("ada"));
    both.write(2, "ada", try_apply(&both.user("ada"), "on >newer").unwrap());
    let ada = merged(&right, &both).user("ada");
    assert!(accepts(&ada, "newer") && !accepts(&ada, "old") && !accepts(&ada, "new"));
    assert_eq!((rights(&ada).as_str(), ada.logouts), ("-@all", 1));
}

#[test]
fn the_same_change_on_two_nodes_loses_nothing() {
    let (mut left, mut right, ada) = (Table::default(), Table::default(), user("on >secret ~app:* +@read"));
    left.write(1, "ada", ada.clone());
    right.write(2, "ada", ada.clone());
    assert_eq!(merged(&left, &right).user("ada"), ada);
}

fn merged(left: &Table, right: &Table) -> Table {
    let mut both = left.clone();
    for (name, entry) in right.entries() {
        both.merge(name, entry);
    }
    both
}

const NAMES: [&str; 2] = ["ada", "default"];
const RULES: [&str; 16] = [
    "on",
    "off",
    ">a",
    ">b",
    "resetpass",
    "nopass",
    "~a*",
    "%R~b*",
    "%W~c*",
    "allkeys",
    "resetkeys",
    "&a",
    "+@read",
    "+@all",
    "-@write",
    "reset",
];

#[derive(Clone, Debug)]
enum TableAction {
    /// Applies rules to a user on one node, or deletes the user if there are none.
    Change {
        node: usize,
        name: &'static str,
        rules: Vec<&'static str>,
    },
    Merge {
        from: usize,
        into: usize,
    },
}

fn some_rules() -> impl Strategy<Value = Vec<&'static str>> {
    prop::collection::vec(prop::sample::select(RULES.to_vec()), 0..4)
}

fn steps() -> impl Strategy<Value = Vec<TableAction>> {
    let change = (0..3_usize, prop::sample::select(NAMES.to_vec()), some_rules())
        .prop_map(|(node, name, rules)| TableAction::Change { node, name, rules });
    let merge = (0..3_usize, 0..3_usize).prop_map(|(from, into)| TableAction::Merge { from, into });
    prop::collection::vec(prop_oneof![change, merge], 0..30)
}

/// A change as the model records it. `past` is the bit set of the changes that its node had applied.
struct Written {
    name: &'static str,
    user: User,
    past: u64,
}

/// Runs the steps on three nodes. Returns the tables, the bit set of the changes that each has applied, and the changes.
fn run(steps: &[TableAction]) -> ([Table; 3], [u64; 3], Vec<Written>) {
    let (mut tables, mut applied, mut history) = (<[Table; 3]>::default(), [0_u64; 3], Vec::new());
    for step in steps {
        match *step {
            TableAction::Change { node, name, ref rules } => {
                let before = tables[node].user(name);
                let user =
                    if rules.is_empty() { before.deleted() } else { try_apply(&before, &rules.join(" ")).unwrap() };
                tables[node].write(node as u64, name, user.clone());
                history.push(Written { name, user, past: applied[node] });
                applied[node] |= 1 << (history.len() - 1);
            }
            TableAction::Merge { from, into } => {
                tables[into] = merged(&tables[into], &tables[from]);
                applied[into] |= applied[from];
            }
        }
    }
    (tables, applied, history)
}

proptest! {
    #[test]
    fn command_rules_are_described_exactly_and_merge_to_no_more(a in command_rules(), b in command_rules()) {
        prop_assert_eq!(&user(&rights(&a)), &a);
        let (both, is_within) = (a.intersect(&b), a.is_within(&b));
        prop_assert!(both.is_within(&a) && a.deleted().is_within(&a));
        for name in catalog::all().map(|command| command.name) {
            prop_assert!(!both.may_run(name) || (a.may_run(name) && b.may_run(name)), "{}", name);
            prop_assert!(!is_within || !a.may_run(name) || b.may_run(name), "{}", name);
        }
    }

    #[test]
    fn merging_is_commutative_associative_and_idempotent(steps in steps()) {
        let ([a, b, c], _, _) = run(&steps);
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(merged(&a, &a), a);
    }

    /// After any merges, a user has exactly the passwords and rights that all of its latest changes grant. A change
    /// stops being one of the latest once a node that has applied it changes the same user.
    #[test]
    fn no_merge_revives_a_user_a_password_or_a_right(steps in steps()) {
        let (tables, applied, history) = run(&steps);
        for (table, applied) in tables.iter().zip(applied) {
            for name in NAMES {
                let known = || history.iter().enumerate().filter(|(at, one)| applied >> at & 1 == 1 && one.name == name);
                let replaced = known().fold(0, |replaced, (_, one)| replaced | one.past);
                let latest: Vec<User> =
                    known().filter(|(at, _)| replaced >> at & 1 == 0).map(|(_, one)| one.user.clone()).collect();
                let actual = table.user(name);
                for user in &latest {
                    prop_assert!(actual.passwords.is_subset(&user.passwords) && actual.logouts >= user.logouts);
                    prop_assert!((user.exists || !actual.exists) && (user.is_enabled || !actual.is_enabled));
                    prop_assert!(user.needs_no_password || !actual.needs_no_password);
                    for key in [b"a", b"b", b"c", b"d"] {
                        for action in [Action::Read(key), Action::Write(key), Action::Channel(key), Action::Admin] {
                            prop_assert!(user.permits(action).is_ok() || actual.permits(action).is_err());
                        }
                    }
                }
                if let Some(common) = latest.into_iter().reduce(|all, one| all.intersect(&one)) {
                    prop_assert_eq!(actual, common);
                }
            }
        }
    }

    #[test]
    fn the_description_of_a_user_grants_the_same_rights(rules in some_rules(), more in some_rules()) {
        let described = rights(&user(&[rules, more].concat().join(" ")));
        prop_assert_eq!(rights(&user(&described)), described);
    }

    #[test]
    fn any_bytes_parse_or_fail_and_show_no_password(first in prop::sample::select(b"><#!~%&+-(o".to_vec()), rest: Vec<u8>) {
        if let Ok(rule) = Rule::parse(&[&[first][..], &rest[..]].concat()) {
            let shown = rule.to_string();
            prop_assert!(!b"><#!".contains(&first) || shown.ends_with("(password)"));
        }
    }
}
