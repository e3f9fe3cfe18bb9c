//! The steps with which a declined command meets its write level, and a paged deletion keeps its reply.

use bytes::Bytes;

use super::needs::{OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, page};
use crate::data::flush::KeyPart;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::operation::KeyOp;
use crate::data::path::{Component, Path};
use crate::data::step::StepOp;
use crate::wire::message::{Collection, Scope};

impl DataType for StepOp {
    fn needs(&self) -> Needs {
        Needs::removal(OwnRows::All, PreRead::Observes)
    }

    fn scope(&self, reach: Reach) -> Scope {
        match self {
            Self::ConfirmKey => KeyOp::Exists.scope(reach),
            Self::ConfirmMembers(members) => Scope::Members(members.clone()),
            Self::RemoveAllButOne { part: KeyPart::Members, from, limit } => page(Collection::Members, *from, *limit),
            Self::RemoveAllButOne { part: KeyPart::Fields, from, limit } => page(Collection::Fields, *from, *limit),
            Self::RemoveLast { part: KeyPart::Members, name } => Scope::Members(vec![name.clone()]),
            Self::RemoveLast { part: KeyPart::Fields, name } => Scope::Fields(vec![name.clone()]),
            Self::RemoveAllButOne { part: KeyPart::Rest, .. } | Self::RemoveLast { part: KeyPart::Rest, .. } => {
                Scope::Rest
            }
        }
    }

    fn further(&self, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
        if *self == Self::ConfirmKey { KeyOp::Exists.further(reach, object, more, wall_ms) } else { None }
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        true
    }

    fn answer(&self, found: &Found) -> Reply {
        let Self::RemoveAllButOne { .. } = self else { return Reply::Bool(true) };
        Reply::MemberPage { members: first_live(found.object, found.wall_ms).into_iter().collect(), next: found.next }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        match self {
            Self::ConfirmKey | Self::ConfirmMembers(_) => {}
            Self::RemoveAllButOne { .. } => {
                let (spared, mut others) = (first_live(facts.object, facts.wall_ms), facts.object.clone());
                others.rows.retain(|path, _| name_of(path) != spared);
                out.remove_all(&others);
            }
            Self::RemoveLast { .. } => out.remove_all(facts.object),
        }
        Ok(self.answer(&facts.found()))
    }

    fn duplicate_reply(&self, _: &Found, _: &Traces) -> Option<Reply> {
        let Self::RemoveAllButOne { from, .. } = self else { return Some(Reply::Bool(true)) };
        Some(Reply::MemberPage { members: Vec::new(), next: Some(*from) })
    }
}

/// Returns the member or field to which a row belongs.
fn name_of(path: &Path) -> Option<Bytes> {
    if path.component == Component::Member { Some(path.member.clone()) } else { path.field() }
}

fn first_live(object: &Object, wall_ms: u64) -> Option<Bytes> {
    object.visible_entries(wall_ms).find_map(|entry| name_of(&entry.path))
}
