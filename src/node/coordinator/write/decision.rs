//! Decides what a coordinator does with a write that its data type has planned.

use crate::data::mutation::Delta;
use crate::data::op::{Reply, RequestError};
use crate::node::coordinator::restart::Restart;

/// The next step of a write.
pub(in crate::node::coordinator) enum WriteDecision {
    Refuse(RequestError),
    /// The local rows have another type, which the other replicas may know to be deleted.
    WrongType(RequestError),
    Restart(Restart),
    /// The write has no effect, and may be answered at once.
    Unchanged(Reply),
    /// The write has no effect on rows that too few replicas may hold, so those rows must be replicated first.
    ReplicateExisting(Reply),
    Replicate(Delta, Reply),
}

/// What the coordinator knows about the rows from which a write was planned.
#[derive(Clone, Copy)]
pub(in crate::node::coordinator) struct Situation {
    pub is_first_attempt: bool,
    /// True if all replicas that were read hold these rows, and need no fsync.
    pub meets_level: bool,
    /// True if the write has read only the local rows so far.
    pub may_recheck: bool,
}

impl WriteDecision {
    #[inline]
    pub fn of(planned: Result<Reply, RequestError>, delta: Delta, situation: Situation) -> Self {
        match planned {
            // This node may have missed a write that replaced the value.
            Err(error) if is_numeric_error(&error) && situation.may_recheck => Self::Restart(Restart::RecheckNumber),
            Err(error) => Self::Refuse(error),
            Ok(reply) if !delta.mutations.is_empty() => Self::Replicate(delta, reply),
            Ok(reply) if situation.is_first_attempt && situation.meets_level => Self::Unchanged(reply),
            Ok(reply) => Self::ReplicateExisting(reply),
        }
    }
}

/// Returns true if the error is about the stored value not being a suitable number.
fn is_numeric_error(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotInteger
            | RequestError::NotFloat
            | RequestError::HashNotInteger
            | RequestError::HashNotFloat
            | RequestError::Overflow
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::id::{Dot, Incarnation};
    use crate::data::mutation::Mutation;
    use crate::data::op::Key;

    #[test]
    fn only_a_first_attempt_on_agreeing_replicas_is_answered_without_replication() {
        let (done, wrong) = (Ok(Reply::Bool(true)), Err(RequestError::NotInteger));
        // The planned reply, the number of mutations, and the situation's fields in order.
        for (planned, count, [is_first_attempt, meets_level, may_recheck], expected) in [
            (&done, 1, [true, true, true], "replicate"),
            (&done, 0, [true, true, true], "unchanged"),
            (&done, 0, [false, true, true], "confirm"),
            (&done, 0, [true, false, true], "confirm"),
            (&wrong, 0, [true, true, true], "recheck"),
            (&wrong, 0, [true, true, false], "refuse"),
            (&Err(RequestError::WrongType), 0, [true, true, true], "refuse"),
        ] {
            let mutation = Mutation { dot: Dot { incarnation: Incarnation(1), counter: 1 }, effects: Vec::new() };
            let (key, mutations) = (Key::new("k"), vec![mutation; count]);
            let delta = Delta { key, op_id: None, remember: false, made: Hlc(0), basis: None, mutations };
            let situation = Situation { is_first_attempt, meets_level, may_recheck };
            let actual = match WriteDecision::of(planned.clone(), delta, situation) {
                WriteDecision::Replicate(..) => "replicate",
                WriteDecision::Unchanged(_) => "unchanged",
                WriteDecision::ReplicateExisting(_) => "confirm",
                WriteDecision::Restart(Restart::RecheckNumber) => "recheck",
                WriteDecision::Refuse(_) => "refuse",
                WriteDecision::Restart(_) | WriteDecision::WrongType(_) => "other",
            };
            assert_eq!(actual, expected, "{planned:?}, {count}, {is_first_attempt}, {meets_level}, {may_recheck}");
        }
    }
}
