//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. The handlers open and close the transaction; the connection queues
//! and runs its commands (see `api::resp::unit`).

use super::prelude::*;
use crate::data::op::Op;

const CONTROLS: Flags = NOSCRIPT | LOADING | STALE;
const WATCHES: Flags = CONTROLS | FAST | SERIAL_ONLY;

pub const COMMANDS: &[Command] = &[
    plain("multi", 1, CONTROLS | FAST, "transactions", "Start a transaction", multi),
    plain("exec", 1, CONTROLS | ENDS_MULTI, "transactions", "Run the queued commands in order", exec),
    plain("discard", 1, CONTROLS | FAST | ENDS_MULTI, "transactions", "Discard the transaction", discard),
    Command {
        keys: (1, -1, 1),
        ..barrier(plain("watch", -2, WATCHES, "transactions", "Make EXEC depend on keys", watch))
    },
    plain("unwatch", 1, CONTROLS | FAST, "transactions", "Forget the watched keys", unwatch),
];

pub(super) const TASKS: &[task::Entry] = &[(&["watch"], |_, plan| Ok(Task::Watch(plan)))];

/// Returns the error for a nested `MULTI`. Other commands in a `MULTI` block are queued, or end the block.
pub fn refused() -> Refusal {
    "ERR MULTI calls can not be nested".into()
}

fn multi(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.in_transaction = true;
    Ok(Plan::Now(Frame::OK))
}

/// Closes the transaction. The plan's empty array is a placeholder: the connection runs the queued commands instead.
fn exec(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    end(call, "ERR EXEC without MULTI")?;
    Ok(Plan::Now(Frame::Array(Vec::new())))
}

fn discard(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    end(call, "ERR DISCARD without MULTI")?;
    unwatch(call)
}

/// Returns a plan from which the keys and the user's rights are checked. The connection makes the reads itself, because it
/// needs their positions or causal contexts.
fn watch(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::each(&call.arguments[1..], |_| Op::Exists, |_| Frame::OK))
}

fn unwatch(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.client.state.guarantees.watches().clear();
    Ok(Plan::Now(Frame::OK))
}

fn end(call: &mut Call<'_>, without: &'static str) -> Result<(), Refusal> {
    if std::mem::take(&mut call.session.in_transaction) { Ok(()) } else { Err(without.into()) }
}
