//! Flags: a boolean in one row, in which enabling wins over a concurrent disabling.

use bytes::Bytes;

use super::generation::generation_for_addition;
use super::needs::{OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces};
use crate::data::op::{Reply, RequestError};
use crate::data::operation::FlagOp;
use crate::data::path::{Component, Path};
use crate::data::row::Put;
use crate::data::types::Type;
use crate::wire::message::Scope;

impl DataType for FlagOp {
    fn needs(&self) -> Needs {
        let rows = OwnRows::Of(Type::Flag);
        match self {
            Self::Get => Needs::read(rows),
            Self::Set(true) => Needs::addition(rows),
            Self::Set(false) => Needs::write(rows, PreRead::Observes),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        Scope::Flag
    }

    fn answer(&self, found: &Found) -> Reply {
        Reply::Bool(found.object.flag(found.wall_ms))
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let path = Path::new(Component::Flag, Bytes::new());
        match self {
            Self::Get => {}
            Self::Set(true) => {
                let generation = generation_for_addition(out, facts, None);
                out.put(path, facts.object, Put::Birth { life: generation });
            }
            Self::Set(false) => out.remove(vec![path], facts.object),
        }
        Ok(self.answer(&facts.found()))
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        Some(Reply::Bool(!traces.changed_nothing()))
    }

    fn reply_if_empty(&self) -> Option<Reply> {
        (*self == Self::Set(true)).then_some(Reply::Bool(false))
    }
}
