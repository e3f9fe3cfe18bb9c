//! Rejects transactions the way Redis aborts one: `MULTI` succeeds, each following command gets an error, and `EXEC`
//! returns `EXECABORT` with the reason.
//!
//! `MULTI` itself must not fail. Clients send the whole transaction at once, and some stop reading at an error to
//! `MULTI`, which leaves the other replies for the next user of the connection.

use super::refused::TRANSACTIONS;
use super::{Command, ENDS_MULTI, FAST, LOADING, NOSCRIPT, STALE, plain};
use crate::api::resp::error::Refusal;
use crate::api::resp::frame::Frame;
use crate::api::resp::plan::Plan;
use crate::api::resp::session::Call;

pub const COMMANDS: &[Command] = &[
    plain(
        "multi",
        1,
        NOSCRIPT | LOADING | STALE | FAST,
        "transactions",
        "Start a transaction, which will be aborted",
        multi,
    ),
    plain(
        "exec",
        1,
        NOSCRIPT | LOADING | STALE | ENDS_MULTI,
        "transactions",
        "Abort the transaction and return the reason",
        exec,
    ),
    plain(
        "discard",
        1,
        NOSCRIPT | LOADING | STALE | FAST | ENDS_MULTI,
        "transactions",
        "Discard the transaction",
        discard,
    ),
];

/// Returns the error for a command inside a `MULTI` block.
pub fn refused() -> Refusal {
    format!("ERR {}", why()).into()
}

fn why() -> String {
    format!("MULTI is not supported: {TRANSACTIONS}")
}

fn multi(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.in_transaction = true;
    Ok(Plan::Now(Frame::OK))
}

fn exec(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    end(call, "ERR EXEC without MULTI")?;
    Err(format!("EXECABORT Transaction discarded: {}", why()).into())
}

fn discard(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    end(call, "ERR DISCARD without MULTI")?;
    Ok(Plan::Now(Frame::OK))
}

fn end(call: &mut Call<'_>, without: &'static str) -> Result<(), Refusal> {
    if std::mem::take(&mut call.session.in_transaction) { Ok(()) } else { Err(without.into()) }
}
