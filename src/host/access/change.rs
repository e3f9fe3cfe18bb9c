//! Changes to users, as a frontend requests them.

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::oneshot;

use super::task::Input;
use super::{Access, Caller};
use crate::data::acl::rules::{Rule, RuleError};
use crate::data::acl::{Action, DEFAULT_USER, Denial, NAME_FORM, user_name};
use crate::node::users::{TABLE_BYTES_MAX, WriteError};

/// Maximum number of users that one change deletes.
const DELETED_MAX: usize = 100;

/// A validated change.
pub(super) enum Change {
    Set { name: String, rules: Vec<Rule> },
    Delete { names: Vec<String> },
}

/// Why a change to users failed. Only after `Unconfirmed` or `Stopped` may the change have taken effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error("{NAME_FORM}")]
    BadName,
    /// `number` counts the rules from 1.
    #[error("Error in ACL SETUSER modifier {number}: {error}")]
    BadRule { number: usize, error: RuleError },
    #[error("Error in ACL SETUSER: {0}")]
    BadRules(#[from] RuleError),
    #[error("The 'default' user cannot be removed; disable it with ACL SETUSER default off")]
    DeletesDefault,
    #[error("at most {DELETED_MAX} users can be deleted at once")]
    TooManyNames,
    #[error("this node is not a member of a cluster; change users on a member")]
    NotMember,
    #[error("the users, including deleted ones, have reached the limit of {TABLE_BYTES_MAX} bytes")]
    TableFull,
    #[error("too many changes to users are in flight; retry after a pause")]
    Busy,
    #[error(
        "only {stored} of {members} members have confirmed the change; it is in force on them, and spreads to the \
         others when they can be reached"
    )]
    Unconfirmed { stored: usize, members: usize },
    #[error("this node is stopping or its store has failed; repeat the change on another node")]
    Stopped,
}

impl ChangeError {
    /// Returns the error code.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Denied(denial) => denial.word(),
            Self::Busy => "OVERLOADED",
            Self::Unconfirmed { .. } => "TIMEOUT",
            Self::Stopped => "STOPPING",
            _ => "ERR",
        }
    }
}

impl From<WriteError> for ChangeError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Incomplete => Self::Denied(Denial::NotReady),
            WriteError::TableFull => Self::TableFull,
            WriteError::Busy => Self::Busy,
        }
    }
}

impl Access {
    /// Creates or changes a user. Returns once a majority of the members, and every member that is up, enforce the
    /// change. If any rule is invalid, nothing changes.
    pub(crate) async fn set_user(&self, caller: &Caller, name: &[u8], rules: &[Bytes]) -> Result<(), ChangeError> {
        caller.running("acl|setuser").authorize(Action::Admin, "acl|setuser")?;
        let name = user_name(name).ok_or(ChangeError::BadName)?.to_owned();
        let mut parsed = Vec::new();
        for (at, rule) in rules.iter().enumerate() {
            parsed.push(Rule::parse(rule).map_err(|error| ChangeError::BadRule { number: at + 1, error })?);
        }
        self.submit(caller, Change::Set { name, rules: parsed }).await.map(drop)
    }

    /// Deletes users, and returns how many of them existed. It waits like [`Access::set_user`].
    pub(crate) async fn delete_users(&self, caller: &Caller, names: &[Bytes]) -> Result<usize, ChangeError> {
        caller.running("acl|deluser").authorize(Action::Admin, "acl|deluser")?;
        if names.len() > DELETED_MAX {
            return Err(ChangeError::TooManyNames);
        }
        let mut names: Vec<String> = names.iter().filter_map(|name| user_name(name)).map(str::to_owned).collect();
        names.sort();
        names.dedup();
        if names.iter().any(|name| name == DEFAULT_USER) {
            return Err(ChangeError::DeletesDefault);
        }
        self.submit(caller, Change::Delete { names }).await
    }

    async fn submit(&self, caller: &Caller, change: Change) -> Result<usize, ChangeError> {
        let inputs = self.shared.inputs.as_ref().ok_or(ChangeError::NotMember)?;
        let (reply, outcome) = oneshot::channel();
        let input = Input::Change { caller: caller.clone(), change, reply };
        inputs.send(input).await.map_err(|_| ChangeError::Stopped)?;
        outcome.await.unwrap_or(Err(ChangeError::Stopped))
    }
}
