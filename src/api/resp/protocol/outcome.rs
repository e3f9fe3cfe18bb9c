//! The result of a command: its reply, and for an error the cause and whether the command took effect.
//!
//! Rollbacks, retry prefixes, redirects and disconnections follow these types and never an error's text, which a script can
//! choose freely. Only a [`RequestError`] or one of the node's limits makes an error a failure of the cluster.

use crate::api::resp::protocol::error::{self, MAY_HAVE_HAPPENED, Refusal};
use crate::api::resp::protocol::frame::Frame;
use crate::data::acl::Denial;
use crate::data::consistency::Receipt;
use crate::data::failure::Invalid;
pub(in crate::api::resp) use crate::data::failure::{Applied, Code};
use crate::data::op::{self, RequestError};
use crate::data::terms::TermsError;

const ROLLED_BACK: &str = "(rolled back: nothing was applied)";

/// The reply to a command. An error that a handler has put into its plan is `Ok`, because it has no cause to act on.
pub(in crate::api::resp) type Answer = Result<Frame, ErrorReply>;

/// An error reply.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::api::resp) struct ErrorReply {
    pub code: Code,
    pub applied: Applied,
    /// The whole line that the client reads.
    pub text: Refusal,
}

/// A command that has run.
pub(in crate::api::resp) struct Outcome {
    pub answer: Answer,
    /// The receipt of the command's request with the fewest acknowledgements, and the number of requests.
    pub receipt: Option<(Receipt, usize)>,
    /// True if the command submitted at least one write.
    pub mutation: bool,
}

impl Outcome {
    /// Returns the outcome of a command that made no request on a key.
    pub fn local(answer: Answer) -> Self {
        Self { answer, receipt: None, mutation: false }
    }
}

impl ErrorReply {
    /// Returns the error of a command that has not run.
    pub fn new(code: Code, text: impl Into<Refusal>) -> Self {
        Self { code, applied: Applied::No, text: text.into() }
    }

    /// Returns the error of a command that one of the node's limits has kept from running.
    pub fn overloaded(cause: &str) -> Self {
        Self::new(Code::Overloaded, format!("OVERLOADED {cause}"))
    }

    /// Returns the error of a transaction or script that has stopped after it may have changed data.
    pub fn incomplete(progress: &str) -> Self {
        Self { code: Code::Incomplete, applied: Applied::InPart, text: format!("INCOMPLETE {progress}").into() }
    }

    /// Returns a script's own error. The script's earlier writes stay.
    pub fn of_script(text: impl Into<Refusal>) -> Self {
        Self { code: Code::Script, applied: Applied::InPart, text: text.into() }
    }

    /// Returns true if the cluster could not run the command, or its outcome is unknown. Such an error ends a transaction or
    /// script.
    pub fn is_cluster_failure(&self) -> bool {
        let is_own = matches!(
            self.code,
            Code::Command | Code::Script | Code::WrongType | Code::Denied | Code::CrossSlot | Code::IdReused
        );
        !is_own || self.applied == Applied::Unknown
    }

    /// Returns the cause if the command has had no effect.
    pub fn code_if_not_applied(&self) -> Option<Code> {
        (self.applied == Applied::No).then_some(self.code)
    }

    /// Returns true if the command has had no effect, and may succeed on this node later.
    pub fn is_transient(&self) -> bool {
        self.is_cluster_failure()
            && !matches!(self.code_if_not_applied(), None | Some(Code::OutOfService | Code::BadSession))
    }

    /// Returns the text without the note on an unknown outcome.
    pub fn cause(&self) -> &str {
        let noted = self.text.strip_suffix(MAY_HAVE_HAPPENED).filter(|_| self.applied == Applied::Unknown);
        noted.map_or(&self.text, str::trim_end)
    }

    /// Returns the error of a serial unit that has certainly not committed, even if its last step has an unknown outcome.
    pub fn rolled_back(&self) -> Self {
        Self::new(self.code, format!("{} {ROLLED_BACK}", self.cause()))
    }

    /// Inserts `context` after the first word.
    pub fn with_context(self, context: &str) -> Self {
        let (word, rest) = self.text.split_once(' ').unwrap_or((&self.text, ""));
        Self { text: format!("{word} {context}: {rest}").into(), ..self }
    }

    /// Puts another error word in front, for the sake of client libraries.
    pub fn prefixed(self, word: &str) -> Self {
        Self { text: format!("{word} {}", self.text).into(), ..self }
    }
}

/// Returns the frame that the client gets.
#[inline]
pub(in crate::api::resp) fn frame(answer: Answer) -> Frame {
    answer.unwrap_or_else(|error| Frame::Error(error.text))
}

/// Returns the approximate memory of an answer, in bytes.
#[inline]
pub(in crate::api::resp) fn weight(answer: &Answer) -> usize {
    answer.as_ref().map_or_else(|error| size_of::<Frame>() + error.text.len(), Frame::weight)
}

#[inline]
pub(in crate::api::resp) fn is_error(answer: &Answer) -> bool {
    matches!(answer, Err(_) | Ok(Frame::Error(_)))
}

/// Returns the error if it is a [failure of the cluster](ErrorReply::is_cluster_failure).
pub(in crate::api::resp) fn cluster_failure(answer: &Answer) -> Option<&ErrorReply> {
    answer.as_ref().err().filter(|error| error.is_cluster_failure())
}

/// Returns the word under which metrics and logs count an error.
#[inline]
pub(in crate::api::resp) fn error_word(answer: &Answer) -> Option<&str> {
    match answer {
        Err(ErrorReply { code: Code::Script, .. }) => Some("ERR"),
        Err(ErrorReply { text, .. }) | Ok(Frame::Error(text)) => text.split(' ').next(),
        Ok(_) => None,
    }
}

impl From<RequestError> for ErrorReply {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::WrongType => Code::WrongType,
            RequestError::Unavailable { .. } => Code::NoReplicas,
            RequestError::Behind(_) => Code::Behind,
            RequestError::BadSession(_) => Code::BadSession,
            RequestError::Overloaded(_) => Code::Overloaded,
            RequestError::StoreFailed { .. } => Code::StoreFailed,
            RequestError::ClockAhead { .. } => Code::ClockAhead,
            RequestError::Disconnected { .. } => Code::Disconnected,
            RequestError::Stopping { .. } => Code::Stopping,
            RequestError::OutOfService { .. } => Code::OutOfService,
            RequestError::Denied(_) => Code::Denied,
            RequestError::Invalid(Invalid::IdReused) => Code::IdReused,
            _ if error.is_unanswered() => Code::Timeout,
            _ => Code::Command,
        };
        let applied = if error.outcome() == op::Outcome::Unknown { Applied::Unknown } else { Applied::No };
        Self { code, applied, text: error::of(&error) }
    }
}

impl From<TermsError> for ErrorReply {
    fn from(error: TermsError) -> Self {
        RequestError::from(error).into()
    }
}

impl From<Denial> for ErrorReply {
    fn from(denial: Denial) -> Self {
        let code = match denial {
            Denial::Forbidden(_) | Denial::Revoked => Code::Denied,
            Denial::Throttled => Code::Overloaded,
            Denial::NotReady => Code::NoReplicas,
            Denial::Unauthenticated | Denial::WrongPassword => Code::Command,
        };
        Self::new(code, denial)
    }
}

impl From<Refusal> for ErrorReply {
    fn from(text: Refusal) -> Self {
        Self::new(Code::Command, text)
    }
}

impl From<&'static str> for ErrorReply {
    fn from(text: &'static str) -> Self {
        Self::new(Code::Command, text)
    }
}

impl From<String> for ErrorReply {
    fn from(text: String) -> Self {
        Self::new(Code::Command, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_never_makes_a_cluster_failure() {
        let unknown = ErrorReply::from(RequestError::Disconnected { node: "n1".into(), mutation: true });
        assert!(unknown.is_cluster_failure() && !unknown.is_transient());
        for imitation in [ErrorReply::of_script(unknown.text.clone()), ErrorReply::from(unknown.text.clone())] {
            assert!(!imitation.is_cluster_failure() && !imitation.is_transient());
        }
        assert_eq!(error_word(&Err(ErrorReply::of_script("OVERLOADED by a script"))), Some("ERR"));
    }

    #[test]
    fn a_rollback_replaces_the_note_on_an_unknown_outcome() {
        let error = ErrorReply::from(RequestError::Disconnected { node: "n1".into(), mutation: true }).rolled_back();
        assert_eq!(
            error.text,
            format!("DISCONNECTED the connection to n1 broke before the reply arrived {ROLLED_BACK}")
        );
        assert!(error.is_transient());
    }
}
