//! Siblings: a multi-value register, with one row for each concurrently written value.

use bytes::Bytes;

use super::generation::generation_for_addition;
use super::needs::{Handling, OwnRows};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_sizes};
use crate::data::id::Dot;
use crate::data::mutation::{Effect, Mutation, context_token, parse_context_token};
use crate::data::op::{Key, Reply, RequestError};
use crate::data::operation::SiblingsOp;
use crate::data::path::{Component, Path};
use crate::data::row::Put;
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;

impl DataType for SiblingsOp<'_> {
    fn needs(&self) -> Needs {
        match self {
            Self::Get => Needs::read(OwnRows::Of(Type::Siblings)),
            Self::Put { .. } => Needs::addition(OwnRows::Of(Type::Siblings)).with(Handling::ReturnsDots),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        let Self::Put { value, .. } = self else { return Ok(()) };
        check_sizes([value.len()], options)
    }

    fn scope(&self, _: Reach) -> Scope {
        Scope::Siblings
    }

    fn answer(&self, found: &Found) -> Reply {
        reply(found.key, found.object.siblings(found.wall_ms))
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let Self::Put { value, context } = *self else { return Ok(self.answer(&facts.found())) };
        let Facts { key, object, wall_ms, siblings_max, .. } = *facts;
        let replaced = context.map_or(Some(Vec::new()), |token| parse_context_token(key, token));
        let replaced = replaced.ok_or(RequestError::BadContext)?;
        let mut kept = object.siblings(wall_ms);
        kept.retain(|(dot, _)| !replaced.contains(dot));
        let count = kept.len() as u64 + 1;
        if count > siblings_max {
            return Err(RequestError::TooManySiblings { count, limit: siblings_max });
        }
        let generation = generation_for_addition(out, facts, None);
        let dot = out.mint.dot();
        let put = Some(Put::Sibling { life: generation, payload: value.clone() });
        // Add the new sibling first: a replica with only this mutation shows an extra sibling, never a missing one.
        out.list.push(Mutation { dot, effects: vec![Effect { path: path(dot), removes: Vec::new(), put }] });
        let effects =
            replaced.into_iter().map(|gone| Effect { path: path(gone), removes: vec![gone], put: None }).collect();
        out.chunked(effects);
        kept.push((dot, value.clone()));
        kept.sort_by_key(|(dot, _)| *dot);
        Ok(reply(key, kept))
    }

    fn duplicate_reply(&self, found: &Found, _: &Traces) -> Option<Reply> {
        Some(self.answer(found))
    }
}

fn path(dot: Dot) -> Path {
    Path::new(Component::Sibling, [dot.incarnation.0.to_be_bytes(), dot.counter.to_be_bytes()].concat())
}

fn reply(key: &Key, siblings: Vec<(Dot, Bytes)>) -> Reply {
    let (dots, values): (Vec<Dot>, _) = siblings.into_iter().unzip();
    Reply::Siblings { values, context: context_token(key, &dots) }
}
