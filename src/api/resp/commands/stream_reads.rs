//! `XREAD` and `XREADGROUP`. The handler plans one attempt, which is the whole command unless `blocking` waits.

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::plan::Part;
use crate::api::resp::stream::read::{BlockingRead, Found, Start, StreamRead, reply, waits};
use crate::data::op::Key;

pub(super) const COMMANDS: &[Command] = &[
    plain("xread", -4, READ | BLOCKING | MOVABLE, "stream", "Get or await later entries", xread),
    plain("xreadgroup", -7, WRITE | BLOCKING | MOVABLE, "stream", "Get or await a group's entries", xread),
];

pub(super) const TASKS: &[task::Entry] = &[(&["xread", "xreadgroup"], |call, plan| {
    if !waits(call.arguments) {
        return Ok(Task::Plan(plan));
    }
    let (read, keys, ids) = StreamRead::parse(call.arguments)?;
    let starts = ids.iter().map(|id| read.start(id)).collect::<Result<Vec<Start>, Refusal>>()?;
    let blocking = BlockingRead { read, keys: keys.to_vec(), starts, version: call.session.version };
    Ok(Task::Blocking(Box::new(task::Awaited::Entries(blocking)), plan))
})];

/// Returns the streams that the reply lists, or the error of the first stream that has one. No error replaces the
/// entries of a read with `NOACK`, which no later read would find.
fn listed(
    read: &StreamRead,
    streams: &[(Bytes, Start)],
    results: impl IntoIterator<Item = Part>,
) -> Result<Vec<(Frame, Frame)>, Refusal> {
    let (mut listed, mut refusal) = (Vec::new(), None::<Refusal>);
    for ((key, start), result) in streams.iter().zip(results) {
        match result.map(|reply| read.found(*start, &reply)) {
            Ok(Found::Entries(entries)) => listed.push((Frame::Bulk(key.clone()), entries)),
            Ok(Found::Nothing) => {}
            Ok(Found::NoStream | Found::NoGroup) => refusal = refusal.or(Some(read.no_group(key))),
            Err(error) => refusal = refusal.or(Some(error.into())),
        }
    }
    refusal.filter(|_| !read.no_ack || listed.is_empty()).map_or(Ok(listed), Err)
}

fn xread(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let ((read, keys, ids), version) = (StreamRead::parse(call.arguments)?, call.session.version);
    if call.is_named && read.group.is_some() && waits(call.arguments) {
        return Err("ERR TW.ID cannot cover XREADGROUP with BLOCK, because a retry could find other entries".into());
    }
    // As in Redis, the keys up to an invalid ID are looked up before that ID is reported.
    let invalid = ids.iter().enumerate().find_map(|(at, id)| Some((at, read.start(id).err()?)));
    let streams = keys.iter().zip(ids).map(|(key, id)| (key.clone(), read.start(id).unwrap_or(Start::New)));
    let streams: Vec<(Bytes, Start)> = streams.take(invalid.as_ref().map_or(usize::MAX, |(at, _)| at + 1)).collect();
    let frame = move |listed: Result<_, Refusal>| listed.map_or_else(Frame::Error, |listed| reply(listed, version));
    if invalid.is_none() && streams.len() == 1 {
        let op = read.op(streams[0].1);
        return Ok(Plan::one_with(&keys[0], op, move |result| frame(listed(&read, &streams, [Ok(result)]))));
    }
    let read_all = move |read: StreamRead, streams: Vec<(Bytes, Start)>| {
        let parts = streams.iter().map(|(key, start)| (Key::new(key.clone()), read.op(*start))).collect();
        Plan::with_results(parts, Vec::new(), move |results| Plan::Now(frame(listed(&read, &streams, results))))
    };
    if invalid.is_none() && read.group.is_none() {
        return Ok(read_all(read, streams));
    }
    // No stream may deliver entries if a later one lacks the group, because the client would get only the error.
    let probes = streams.iter().map(|(key, _)| (Key::new(key.clone()), read.probe())).collect();
    let written = if invalid.is_none() { keys.to_vec() } else { Vec::new() };
    Ok(Plan::with_results(probes, written, move |results| match (listed(&read, &streams, results), invalid) {
        (Err(refusal), _) | (_, Some((_, refusal))) => Plan::Now(Frame::Error(refusal)),
        (Ok(_), None) => read_all(read, streams),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::{Reply, RequestError};
    use crate::data::stream::{Entry, StreamId};
    use crate::data::stream_group::GroupReply;

    #[test]
    fn an_error_replaces_only_entries_that_are_pending() {
        let (entries, next) = (vec![Entry::new(StreamId::MAX, 1, &[])], StreamId::MIN);
        let delivered =
            Reply::from(GroupReply::Delivered { entries, deleted: Vec::new(), next, is_new_consumer: false });
        for line in ["XREADGROUP GROUP g c STREAMS a b > >", "XREADGROUP GROUP g c NOACK STREAMS a b > >"] {
            let read = StreamRead::parse(&Vec::from_iter(line.split(' ').map(Bytes::from))).unwrap().0;
            let streams = ["a", "b"].map(|key| (Bytes::from(key), Start::New));
            let results = [Err(RequestError::given_up()), Ok(delivered.clone())];
            assert_eq!(listed(&read, &streams, results).is_ok(), read.no_ack);
        }
    }
}
