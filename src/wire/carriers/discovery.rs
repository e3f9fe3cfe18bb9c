//! The report that a member has named RESP ports to a Sentinel or cluster client.
//!
//! It travels as a question for the subscribers of no pattern. No command asks that, and an earlier release only answers it.

use crate::wire::relay::{Question, Topic};

pub(crate) fn report() -> Question {
    Question::Subscribers { topic: Topic::Pattern, channels: Vec::new() }
}

pub(crate) fn is_report(question: &Question) -> bool {
    matches!(question, Question::Subscribers { topic: Topic::Pattern, channels } if channels.is_empty())
}
