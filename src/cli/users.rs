//! `tidewater user`: lists and changes users through one member, with an admin certificate.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::users::UserAction;
use super::args::{ConnectArgs, Output};
use super::{CliError, EXIT_ABSENT, EXIT_DONE, EXIT_UNKNOWN, emit, render};
use crate::admin::certificates::admin_identity;
use crate::data::acl::rules::Rule;
use crate::net::admin::{AdminClient, AdminError};
use crate::net::secret;
use crate::wire::admin::{AdminReply, AdminRequest};
use crate::wire::users::{UsersReply, UsersRequest};

/// The time beyond `--timeout` that a node gets to hash passwords and to wait for the other members.
const CHANGE_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run(action: UserAction) -> Result<ExitCode, CliError> {
    let (connect, change, name) = match action {
        UserAction::List { name, connect } => (connect, None, name),
        UserAction::Set { name, mut rules, password_stdin, connect } => {
            check_rules(&rules)?;
            rules.extend(password_stdin.then(read_password).transpose()?);
            (connect, Some(UsersRequest::Set { name, rules }), None)
        }
        UserAction::Delete { names, connect } => {
            (connect, Some(UsersRequest::Delete { names: names.into_iter().map(Bytes::from).collect() }), None)
        }
    };
    let member = Member::find(&connect).await?;
    let code = match change {
        Some(change) => member.change(change, connect.output).await,
        None => member.list(name, connect.output).await,
    };
    member.client.close().await;
    code.map(ExitCode::from)
}

/// Validates the syntax of rules. An error does not quote its rule, which could be a mistyped password.
fn check_rules(rules: &[Bytes]) -> Result<(), CliError> {
    for (number, rule) in (1..).zip(rules) {
        if rule.starts_with(b"--") {
            return Err(CliError::usage(format!("rule {number} looks like a flag: put flags before the rules")));
        }
        Rule::parse(rule).map_err(|error| CliError::usage(format!("rule {number}: {error}")))?;
    }
    Ok(())
}

/// Returns the rule that adds the first secret of standard input as a password.
fn read_password() -> Result<Bytes, CliError> {
    let password = secret::read_first(io::stdin().lock()).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => CliError::usage(format!("--password-stdin: {error}")),
        _ => CliError::io("the standard input")(error),
    })?;
    if let Some(why) = secret::suspicion(&String::from_utf8_lossy(password.expose())) {
        eprintln!("warning: the password {why}");
    }
    let rule = [b">".as_slice(), password.expose().as_slice()].concat();
    Rule::parse(&rule).map_err(|error| CliError::usage(format!("--password-stdin: {error}")))?;
    Ok(rule.into())
}

/// A member that understands requests about users.
struct Member {
    client: AdminClient,
    address: String,
    timeout: Duration,
}

impl Member {
    /// Returns the first suitable seed.
    async fn find(args: &ConnectArgs) -> Result<Self, CliError> {
        let client = AdminClient::new(admin_identity(&args.tls_dir)?, args.timeout);
        let (client, mut causes) = (client.map_err(|error| CliError::failed(error.to_string()))?, String::new());
        for address in args.connect.clone() {
            let cause = match client.call(&address, AdminRequest::Status, args.timeout).await {
                Ok(AdminReply::Status(status)) if !status.record.is_active(status.member.id) => {
                    "it is not a member".to_owned()
                }
                Ok(AdminReply::Status(_)) => return Ok(Self { client, address, timeout: args.timeout }),
                Ok(_) => "NOPERM the certificate's user may not read the node's status".to_owned(),
                Err(error) => error.to_string(),
            };
            causes += &format!("\n  {address}: {cause}");
        }
        client.close().await;
        Err(CliError::failed(format!("no node of --connect can manage users:{causes}")))
    }

    async fn list(&self, only: Option<String>, output: Output) -> Result<u8, CliError> {
        let mut users: Vec<(String, String)> = Vec::new();
        loop {
            let after = users.last().map(|(name, _)| name.clone()).unwrap_or_default();
            match self.client.call(&self.address, AdminRequest::Users(UsersRequest::List { after }), self.timeout).await
            {
                Ok(AdminReply::Users(UsersReply::Page(page))) if page.is_empty() => break,
                Ok(AdminReply::Users(UsersReply::Page(page))) => users.extend(page),
                other => return Err(failure(other)),
            }
        }
        users.retain(|(name, _)| only.as_ref().is_none_or(|only| only == name));
        let rows: Vec<_> =
            users.iter().map(|(name, rules)| vec![name.clone(), render::one_line(rules.as_bytes())]).collect();
        let object =
            |(name, rules): &(String, String)| json!({ "name": name, "rules": Value::from_iter(rules.split(' ')) });
        emit(output, || render::columns(&rows), || json!({ "users": Value::from_iter(users.iter().map(object)) }))?;
        if users.is_empty() {
            eprintln!("(not there)");
            return Ok(EXIT_ABSENT);
        }
        Ok(EXIT_DONE)
    }

    async fn change(&self, request: UsersRequest, output: Output) -> Result<u8, CliError> {
        let done = if matches!(request, UsersRequest::Delete { .. }) { "deleted" } else { "written" };
        match self
            .client
            .call(&self.address, AdminRequest::Users(request), self.timeout.saturating_add(CHANGE_TIME))
            .await
        {
            Ok(AdminReply::Users(UsersReply::Changed { count, warnings })) => {
                let text = || format!("{} {done}\n", render::counted(count, "user"));
                emit(output, text, || json!({ done: count, "warnings": warnings }))?;
                warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
                Ok(if count == 0 { EXIT_ABSENT } else { EXIT_DONE })
            }
            Ok(AdminReply::Users(UsersReply::Unconfirmed(why))) | Err(AdminError::NoReply { why, .. }) => {
                eprintln!("tidewater: {why}\nThe change may have taken effect: check with `tidewater user list`.");
                Ok(EXIT_UNKNOWN)
            }
            other => Err(failure(other)),
        }
    }
}

fn failure(reply: Result<AdminReply, AdminError>) -> CliError {
    CliError::failed(match reply {
        Ok(AdminReply::Users(UsersReply::Refused(why))) => why,
        Ok(AdminReply::Refused(error)) => error.to_string(),
        Ok(AdminReply::NotAdmin) => "this command needs an admin certificate".to_owned(),
        Ok(other) => format!("the node's reply does not match the request: {other:?}"),
        Err(error) => error.to_string(),
    })
}
