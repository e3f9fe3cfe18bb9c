//! The error type and exit codes shared by the command line and the tools below it.

use std::io;

use thiserror::Error;

use crate::client::ClientError;
use crate::data::id::OpId;
use crate::data::op::{Outcome, RequestError};
use crate::host::backup::BackupError;

/// Exit code: the command succeeded and the requested item exists.
pub const EXIT_DONE: u8 = 0;
/// Exit code: the command was rejected or failed. Nothing was changed unless the message says otherwise.
pub const EXIT_FAILED: u8 = 1;
/// Exit code: invalid arguments or configuration. Nothing was attempted.
pub const EXIT_USAGE: u8 = 2;
/// Exit code: the write may or may not have been applied. Retrying with the same operation ID is safe.
pub const EXIT_UNKNOWN: u8 = 3;
/// Exit code: the key, member or field does not exist, or a condition such as `--if-absent` was not met.
pub const EXIT_ABSENT: u8 = 4;

/// An error that ends a subcommand. [`CliError::exit_code`] maps it to the process exit code.
#[derive(Debug, Error)]
pub enum CliError {
    /// The arguments or configuration are invalid; nothing was attempted.
    #[error("{message}")]
    Usage { message: String },
    /// The command failed. The message gives the cause and, where possible, the remedy.
    #[error("{message}")]
    Failed { message: String },
    /// The cluster rejected the request or did not reply.
    #[error("{error}{}", advice(.error))]
    Client {
        #[from]
        error: ClientError,
    },
    /// A write with an explicit `--op-id` could not be sent. Its outcome is still unknown, because an earlier
    /// invocation may have sent the same operation ID.
    #[error(
        "{error}\nNothing was sent. If it was sent before, it may have been applied: repeat it with --op-id {op_id}, \
         and it will count once."
    )]
    NotSent { error: Box<CliError>, op_id: OpId },
    /// A local I/O operation failed; `what` names the operation or file.
    #[error("{what}: {error}")]
    Io { what: String, error: io::Error },
}

/// Returns a line of advice to append to a client error, or an empty string if none applies.
fn advice(error: &ClientError) -> String {
    match (error.outcome(), error.op_id()) {
        // Nodes reject an expired operation ID permanently, so a retry needs a new ID.
        (Outcome::Unknown, Some(_)) if matches!(error.refusal(), Some(RequestError::OpIdExpired { .. })) => {
            "\nIt may have been applied: check the key's value before retrying with a new operation ID.".to_owned()
        }
        (Outcome::Unknown, Some(op_id)) => {
            format!("\nIt may have been applied. Repeat it with --op-id {op_id}: it will count once.")
        }
        _ if matches!(error, ClientError::NoSeed { .. }) => {
            "\nIs the cluster running? Start one with `tidewater dev`, or name its nodes with --connect HOST:PORT."
                .to_owned()
        }
        _ => String::new(),
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        Self::failed(error.0)
    }
}

impl CliError {
    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage { message: message.into() }
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::Failed { message: message.into() }
    }

    /// Returns a closure for `map_err` that wraps an I/O error with a description of the failed operation.
    pub fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |error| Self::Io { what, error }
    }

    /// The process exit code for this error: one of the `EXIT_*` constants.
    pub fn exit_code(&self) -> u8 {
        match self {
            CliError::Usage { .. } => EXIT_USAGE,
            CliError::Client { error } if error.outcome() == Outcome::Unknown => EXIT_UNKNOWN,
            CliError::NotSent { .. } => EXIT_UNKNOWN,
            CliError::Client { error } => match error.refusal() {
                Some(RequestError::Invalid(_) | RequestError::BadConsistency(_)) => EXIT_USAGE,
                Some(RequestError::BadSession(_) | RequestError::Conflict(_)) => EXIT_USAGE,
                _ => EXIT_FAILED,
            },
            CliError::Failed { .. } | CliError::Io { .. } => EXIT_FAILED,
        }
    }
}
