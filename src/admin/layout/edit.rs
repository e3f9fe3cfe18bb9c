//! Turns an operator's request into the next layout.

use super::ChangeError;
use crate::admin::format::counted;
use crate::ring::layout::{Layout, Member};

/// A requested change to a layout.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edit {
    pub add: Vec<Member>,
    /// The names of the members to remove.
    pub remove: Vec<String>,
    /// The name of a member to change, and its new values.
    pub set: Option<(String, MemberEdit)>,
    pub replicas: Option<u8>,
}

/// New values for a member. `None` keeps the present value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberEdit {
    pub weight: Option<u32>,
    pub zone: Option<String>,
    pub quic: Option<String>,
    pub resp: Option<String>,
    pub http: Option<String>,
}

impl MemberEdit {
    pub(crate) fn applied_to(&self, member: Member) -> Member {
        let Self { weight, zone, quic, resp, http } = self.clone();
        Member {
            weight: weight.unwrap_or(member.weight),
            zone: zone.unwrap_or(member.zone),
            quic: quic.unwrap_or(member.quic),
            resp: resp.unwrap_or(member.resp),
            http: http.unwrap_or(member.http),
            ..member
        }
    }
}

impl Edit {
    /// Returns true if the edit can change nothing but addresses.
    pub(crate) fn sets_only_addresses(&self) -> bool {
        let Self { add, remove, set, replicas } = self;
        let keeps_place = set.as_ref().is_some_and(|(_, edit)| edit.weight.is_none() && edit.zone.is_none());
        keeps_place && add.is_empty() && remove.is_empty() && replicas.is_none()
    }

    /// Returns the layout that follows `current`, with this edit applied. If `earlier`, the layout of a plan that has
    /// not been applied yet, is given, the edit is applied on top of that layout.
    pub(crate) fn next_layout(&self, current: &Layout, earlier: Option<Layout>) -> Result<Layout, ChangeError> {
        let mut next = earlier.unwrap_or_else(|| current.successor());
        for member in &self.add {
            // A name that the earlier plan removes stays taken until that plan has been applied.
            if let Some(taken) = next.member(member.id).or(current.member(member.id)) {
                return Err(ChangeError::DuplicateName { name: member.name.clone(), address: taken.quic.clone() });
            }
            next.members.push(member.clone());
        }
        next.members.sort_by(|a, b| a.name.cmp(&b.name));
        for name in &self.remove {
            member_named(&next.members, name)?;
        }
        next.members.retain(|member| !self.remove.contains(&member.name));
        if let Some((name, edit)) = &self.set {
            let at = member_named(&next.members, name)?;
            next.members[at] = edit.applied_to(next.members[at].clone());
        }
        next.replicas = self.replicas.unwrap_or(next.replicas);
        next.validate().map_err(|error| ChangeError::Invalid(error.to_string()))?;
        self.check_replicas(current, &next)?;
        if next == current.successor() {
            return Err(ChangeError::Invalid("the layout is already as requested; there is nothing to change".into()));
        }
        Ok(next)
    }

    /// Fails if `next` has more replicas than members. Exception: if `current` already has too few members, as after an
    /// eviction, the edit is allowed provided that it does not increase the shortfall or set the replica count.
    fn check_replicas(&self, current: &Layout, next: &Layout) -> Result<(), ChangeError> {
        let missing = |layout: &Layout| usize::from(layout.replicas).saturating_sub(layout.members.len());
        if missing(next) <= if self.replicas.is_some() { 0 } else { missing(current) } {
            return Ok(());
        }
        let (replicas, members) = (next.replicas, next.members.len());
        Err(ChangeError::Invalid(format!(
            "{replicas} replicas need {replicas} members, but the layout would have {}; use --replicas {members}, or \
             plan an addition first and build on it with --plan HASH",
            counted(members as u64, "member")
        )))
    }
}

/// Returns the index of the member called `name`.
pub(super) fn member_named(members: &[Member], name: &str) -> Result<usize, ChangeError> {
    members.iter().position(|member| member.name == name).ok_or_else(|| {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        ChangeError::UnknownMember { name: name.into(), members: names.join(", ") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::layout;

    fn add(names: &[&str]) -> Edit {
        Edit { add: layout(1, names).members, ..Edit::default() }
    }

    fn remove(name: &str) -> Edit {
        Edit { remove: vec![name.into()], ..Edit::default() }
    }

    #[test]
    fn a_replacement_is_one_change_built_from_two_edits() {
        let current = layout(3, &["b", "c", "d"]);
        let added = add(&["a"]).next_layout(&current, None).expect("a new name");
        let replaced = remove("d").next_layout(&current, Some(added)).expect("three remain");
        assert_eq!(replaced, Layout { members: layout(3, &["a", "b", "c"]).members, ..current.successor() });
        let again = add(&["d"]).next_layout(&current, Some(replaced));
        assert_eq!(again, Err(ChangeError::DuplicateName { name: "d".into(), address: "d:1".into() }));
    }

    #[test]
    fn more_replicas_than_members_are_refused_unless_the_gap_exists_already() {
        let (three, short) = (layout(3, &["a", "b", "c"]), layout(3, &["a"]));
        let refused = remove("a").next_layout(&three, None).expect_err("two remain").to_string();
        assert!(refused.contains("3 replicas need 3 members") && refused.contains("--replicas 2"), "{refused}");
        assert!(Edit { replicas: Some(2), ..remove("a") }.next_layout(&three, None).is_ok());
        assert!(add(&["b"]).next_layout(&short, None).is_ok());
        assert!(Edit { replicas: Some(3), ..add(&["b"]) }.next_layout(&short, None).is_err());
    }

    #[test]
    fn unknown_names_invalid_values_and_empty_changes_are_refused() {
        let current = layout(1, &["a", "b"]);
        let set = |edit| Edit { set: Some(("a".into(), edit)), ..Edit::default() };
        for (edit, expected) in [
            (remove("x"), "no member x; it has a, b"),
            (set(MemberEdit { weight: Some(1), ..MemberEdit::default() }), "nothing to change"),
            (set(MemberEdit { quic: Some("b:1".into()), ..MemberEdit::default() }), "both use b:1"),
            (Edit { remove: vec!["a".into(), "b".into()], ..Edit::default() }, "no members"),
        ] {
            let refused = edit.next_layout(&current, None).expect_err(expected).to_string();
            assert!(refused.contains(expected), "{refused}");
        }
    }
}
