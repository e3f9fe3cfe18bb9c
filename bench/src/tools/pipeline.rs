//! Sends several Redis commands at once, and checks their replies.

use std::io;

use redis_protocol::resp2::types::RangeFrame;

use crate::target::wire::{Wire, bulk, header};

/// Splits a command at its spaces.
pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

/// Sends `commands` and returns the last reply as text, or the first error. With `needs_data`, a null or an empty array
/// counts as an error.
pub(super) async fn send<'a, Word: AsRef<[u8]> + 'a>(
    wire: &mut Wire,
    commands: impl IntoIterator<Item = &'a Vec<Word>> + Clone,
    needs_data: bool,
) -> io::Result<Result<String, String>> {
    for words in commands.clone() {
        header(wire.out(), b'*', words.len());
        words.iter().for_each(|word| bulk(wire.out(), word.as_ref()));
    }
    let (mut reply, mut checked) = (RangeFrame::Null, Ok(()));
    for _ in commands {
        reply = wire.reply().await?;
        checked = checked.and(check(wire, &reply, needs_data));
    }
    Ok(checked.map(|()| match reply {
        RangeFrame::SimpleString(range) | RangeFrame::BulkString(range) => wire.text(range),
        RangeFrame::Integer(number) => number.to_string(),
        RangeFrame::Array(_) => "an array".to_owned(),
        _ => "nil".to_owned(),
    }))
}

/// Returns the first error in a reply. The errors of a transaction are inside an array.
fn check(wire: &Wire, reply: &RangeFrame, needs_data: bool) -> Result<(), String> {
    match reply {
        RangeFrame::Error(range) => Err(wire.text(*range)),
        RangeFrame::Null if needs_data => Err("the key is missing".into()),
        RangeFrame::Array(items) if needs_data && items.is_empty() => Err("the key is empty".into()),
        RangeFrame::Array(items) => items.iter().try_for_each(|item| check(wire, item, needs_data)),
        _ => Ok(()),
    }
}
