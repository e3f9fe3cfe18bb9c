//! Error replies. An error uses Redis's text where Redis has one, and otherwise an error code followed by an
//! explanation.
//!
//! | Error code | Meaning |
//! |---|---|
//! | `ERR`, `WRONGTYPE`, `NOAUTH`, `WRONGPASS`, `NOPERM`, `NOPROTO` | as in Redis |
//! | `NOREPLICAS` | too few replicas are reachable for the consistency level; nothing was written |
//! | `TIMEOUT` | too few replicas answered by the deadline |
//! | `OVERLOADED` | a limit was reached; nothing was written; retry after a pause |
//! | `STOREFAILED` | a node's store failed and is stopped until it is repaired |
//! | `CLOCKAHEAD` | the coordinator's clock is wrong |
//! | `DISCONNECTED` | the link to the coordinator broke before the response arrived |
//! | `STOPPING` | the node is shutting down; use another node |
//! | `OUTOFSERVICE` | the node is misconfigured, or is not in the layout; use another node |
//! | `MOVED` | as in Redis Cluster, but only from a node that is not in the layout |
//! | `OPIDEXPIRED` | the operation ID is older than the deduplication window |
//! | `BEHIND` | no reachable node has all that the session has read or written; nothing was written |
//! | `BADSESSION` | the session token is damaged, or belongs to another cluster |
//! | `CROSSSLOT` | the keys of a serial command, transaction or script are in several slots |
//! | `BADCONTEXT`, `SIBLINGS` | `TW.PUT` got the context of another key, or the key has too many siblings |
//!
//! If a failed write may have been applied, fully or in part, the error ends with a note that says so.

use std::borrow::Cow;

use crate::api::resp::protocol::frame::Frame;
use crate::data::acl::Denial;
use crate::data::op::{Outcome, RequestError};
use crate::data::terms::TermsError;

/// The text of an error reply, starting with its error code.
pub type Refusal = Cow<'static, str>;

pub const SYNTAX: &str = "ERR syntax error";
pub const NOT_INTEGER: &str = "ERR value is not an integer or out of range";
pub const NOT_FLOAT: &str = "ERR value is not a valid float";
pub const INFINITE_SUM: &str = "ERR increment would produce NaN or Infinity";
pub const INFINITE: &str = "ERR value is NaN or Infinity";
pub const COSTLY_PATTERN: &str =
    "ERR the pattern takes too long to match: use shorter parts between its stars, or filter on the client";
pub const NO_SUCH_KEY: &str = "ERR no such key";
pub const NO_AUTH: &str = "NOAUTH Authentication required.";

/// Ends the error of a write whose outcome is unknown.
pub(super) const MAY_HAVE_HAPPENED: &str = "(it may have happened: read, or retry with the same TW.ID)";

pub fn wrong_arity(command: &str) -> Refusal {
    format!("ERR wrong number of arguments for '{command}' command").into()
}

pub fn invalid_expire(command: &str) -> Refusal {
    format!("ERR invalid expire time in '{command}' command").into()
}

/// Formats a request error as the text of an error reply.
pub fn of(error: &RequestError) -> Refusal {
    let word = error.exact_word();
    match error.outcome() {
        _ if error.is_denied() => error.to_string().into(),
        Outcome::NotApplied => format!("{word} {error}").into(),
        Outcome::Unknown => format!("{word} {error} {MAY_HAVE_HAPPENED}").into(),
    }
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Self {
        of(&error)
    }
}

impl From<TermsError> for Refusal {
    fn from(error: TermsError) -> Self {
        of(&error.into())
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        format!("{} {denial}", denial.word()).into()
    }
}

/// Converts a request error to an error reply.
pub fn frame(error: &RequestError) -> Frame {
    Frame::Error(of(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_use_the_exact_redis_texts() {
        for (error, text) in [
            (RequestError::WrongType, "WRONGTYPE Operation against a key holding the wrong kind of value"),
            (RequestError::NotInteger, NOT_INTEGER),
            (RequestError::NotFloat, NOT_FLOAT),
            (RequestError::HashNotInteger, "ERR hash value is not an integer"),
            (RequestError::HashNotFloat, "ERR hash value is not a float"),
            (RequestError::Overflow, "ERR increment or decrement would overflow"),
        ] {
            assert_eq!(of(&error), text);
        }
    }

    #[test]
    fn errors_with_an_unknown_outcome_say_so() {
        let missing = vec!["b".to_string()];
        let timeout = RequestError::Timeout { needed: 2, got: 1, missing: missing.clone(), mutation: true };
        assert!(of(&timeout).starts_with("TIMEOUT 1 of 2 replicas answered in time; missing: b (it may have happened"));
        let unavailable = RequestError::Unavailable { needed: 2, reachable: 1, missing };
        let text = "NOREPLICAS needs 2 replicas and only 1 can be reached; missing: b; level one would have worked, unless \
                    the command is serial";
        assert_eq!(of(&unavailable), text);
        assert_eq!(of(&unavailable.in_part()), of(&timeout));
        let node = || "n1".to_owned();
        for error in [
            RequestError::Timeout { needed: 2, got: 1, missing: Vec::new(), mutation: false },
            RequestError::StoreFailed { node: node(), cause: "no disk".into(), mutation: false },
            RequestError::Disconnected { node: node(), mutation: false },
            RequestError::Stopping { node: node() },
            RequestError::overloaded("the disk is nearly full"),
            RequestError::WrongType,
        ] {
            assert!(!of(&error).contains("may have happened"), "{error}");
            assert!(of(&error.clone().in_part()).contains("may have happened"), "{error}");
        }
    }
}
