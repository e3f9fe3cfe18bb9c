//! Checks the reads made during the fault phase: each reply must be a state that the history allows at that time.
//!
//! A read must reflect a write if an owner that answered the read had acknowledged the write before the read started,
//! and the write was not lost. The reply must then contain no value that the write certainly overwrote or removed, and
//! must not omit the write. The ordering rules are those of the final-state checkers for each data type.
//!
//! Counters have their own bounds (`counters::reads`), and `collections` checks lengths and pages.

use bytes::Bytes;

use super::super::world::World;
use super::{Look, expiry, registers, sets, siblings};
use crate::data::op::{Op, Reply};

pub fn check(world: &World) -> Result<(), String> {
    strings_and_fields(world)?;
    members_and_flags(world)?;
    expiring_strings(world)?;
    super::collections::reads(world)?;
    let stories = siblings::stories(world);
    for read in world.history.reads(b'm') {
        if let Some(Reply::Siblings { values, .. }) = &read.reply {
            let story = stories.get(&read.request.key).map_or(&[][..], |story| story);
            siblings::may_be(&Look::of(world, read), story, values)
                .map_err(|message| format!("{:?} {message}; read: {read:?}", read.request.key))?;
        }
    }
    Ok(())
}

fn strings_and_fields(world: &World) -> Result<(), String> {
    let stories = registers::stories(world);
    for (_, write) in world.history.mutations(b'r') {
        let (Some(Reply::Value(old)) | Some(Reply::Old { value: old, .. })) = &write.reply else { continue };
        // A second attempt can find the result of the first.
        let nodes = || world.ghost.minted(write.op_id()).map(|(_, node)| node);
        let is_repeated = write.tries > 1 || nodes().min() != nodes().max();
        let mut story = stories[&(&write.request.key, None)].clone();
        story.retain(|(other, _)| is_repeated || other.op_id() != write.op_id());
        registers::may_show(&Look::of(world, write), false, &story, old.as_ref())
            .map_err(|message| format!("the old value {message}; write: {write:?}"))?;
    }
    for read in world.history.reads(b'r').chain(world.history.reads(b'h')) {
        let key = &read.request.key;
        let look = Look::of(world, read);
        let judge = |field: Option<&Bytes>, value: Option<&Bytes>| {
            let story = stories.get(&(key, field)).map_or(&[][..], |story| story);
            registers::may_show(&look, field.is_some(), story, value)
                .map_err(|message| format!("{key:?} {field:?} {message}; read: {read:?}"))
        };
        match (read.op(), &read.reply) {
            (Op::Get, Some(Reply::Value(value))) => judge(None, value.as_ref())?,
            (Op::HashGet { fields }, Some(Reply::Values(values))) => {
                fields.iter().zip(values).try_for_each(|(field, value)| judge(Some(field), value.as_ref()))?;
            }
            (Op::HashAll, Some(Reply::Pairs(pairs))) => {
                pairs.iter().try_for_each(|(field, value)| judge(Some(field), Some(value)))?;
                let fields = stories.range((key, None)..).take_while(|((of, _), _)| *of == key);
                let missing = fields
                    .filter_map(|((_, field), _)| *field)
                    .filter(|field| !pairs.iter().any(|(one, _)| one == *field));
                missing.into_iter().try_for_each(|field| judge(Some(field), None))?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn members_and_flags(world: &World) -> Result<(), String> {
    let stories = sets::stories(world);
    let nothing = sets::Story::default();
    for read in world.history.reads(b's').chain(world.history.reads(b'f')) {
        let key = &read.request.key;
        let look = Look::of(world, read);
        let judge = |member: Option<&Bytes>, present: bool| {
            sets::may_show(&look, stories.get(&(key, member)).unwrap_or(&nothing), present)
                .map_err(|message| format!("{key:?} {member:?} {message}; read: {read:?}"))
        };
        match (read.op(), &read.reply) {
            (Op::FlagGet, Some(Reply::Bool(on))) => judge(None, *on)?,
            (Op::SetContains { members }, Some(Reply::Bools(present))) => {
                members.iter().zip(present).try_for_each(|(member, present)| judge(Some(member), *present))?;
            }
            (_, Some(Reply::Members(members) | Reply::MemberPage { members, .. })) => {
                members.iter().try_for_each(|member| judge(Some(member), true))?;
                if *read.op() == Op::SetMembers {
                    let all = stories.range((key, None)..).take_while(|((of, _), _)| *of == key);
                    let mut missing =
                        all.filter_map(|((_, member), _)| *member).filter(|member| !members.contains(member));
                    missing.try_for_each(|member| judge(Some(member), false))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn expiring_strings(world: &World) -> Result<(), String> {
    for (kind, stories) in (*b"ek").map(|kind| (kind, expiry::stories(world, kind))) {
        for read in world.history.reads(kind) {
            let look = Look::of(world, read);
            let story = stories.get(&read.request.key).map_or(&[][..], |story| story);
            match &read.reply {
                Some(Reply::Value(value)) => expiry::may_be(&look, story, value.as_ref()),
                Some(Reply::Members(members)) => {
                    members.iter().try_for_each(|member| expiry::may_be_beside(&look, story, member))
                }
                _ => Ok(()),
            }
            .map_err(|message| format!("{:?}: {message}; read: {read:?}", read.request.key))?;
        }
    }
    Ok(())
}
