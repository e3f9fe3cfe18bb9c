//! `tidewater doctor`: checks a cluster from outside and says what to do about each finding.
//!
//! `probe` does all the I/O, and `checks` turns its results into findings.

mod checks;
mod probe;
#[cfg(test)]
mod tests;

use std::fmt::Write;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::args::doctor::DoctorArgs;
use super::{CliError, connect, emit, exit_code, render};
use crate::data::consistency::Consistency;
use crate::net::entropy;
use crate::wire::validity::Validity;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Severity {
    /// Part of the check could not run, for example because the certificate's user lacks a right.
    Skipped,
    /// The cluster works, but something needs attention.
    Warning,
    /// Part of the cluster does not work.
    Failure,
}

/// One problem and its remedy.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Finding {
    severity: Severity,
    problem: String,
    advice: String,
}

impl Finding {
    fn skipped(problem: String, advice: impl Into<String>) -> Self {
        Self { severity: Severity::Skipped, problem, advice: advice.into() }
    }

    fn warning(problem: String, advice: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, problem, advice: advice.into() }
    }

    fn failure(problem: String, advice: impl Into<String>) -> Self {
        Self { severity: Severity::Failure, problem, advice: advice.into() }
    }
}

/// The result of one check.
#[derive(Debug)]
struct Check {
    name: &'static str,
    /// The text to show if the check has no findings, such as "the clocks agree".
    passed: String,
    findings: Vec<Finding>,
}

impl Check {
    fn severity(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }
}

pub(super) async fn run(args: DoctorArgs) -> Result<ExitCode, CliError> {
    let own_certificate = Validity::at(connect::identity(&args.connect.tls_dir)?.validity_s(), entropy::wall_ms());
    let checks = match connect::to_seeds(&args.connect, Consistency::default()).await {
        Ok(client) => {
            let probed = probe::cluster(&client, &args).await;
            client.close();
            checks::all(&probed?, own_certificate)
        }
        Err(CliError::Client { error }) => vec![checks::no_connection(&error.to_string())],
        Err(error) => return Err(error),
    };
    emit(args.connect.output, || text(&checks), || to_json(&checks))?;
    Ok(exit_code(count(&checks, Severity::Failure) == 0))
}

fn count(checks: &[Check], severity: Severity) -> u64 {
    checks.iter().flat_map(|check| &check.findings).filter(|finding| finding.severity == severity).count() as u64
}

fn status_word(severity: Option<Severity>) -> &'static str {
    match severity {
        None => "ok",
        Some(Severity::Skipped) => "skip",
        Some(Severity::Warning) => "warn",
        Some(Severity::Failure) => "fail",
    }
}

fn text(checks: &[Check]) -> String {
    let mut text = String::new();
    let mut line = |status: &str, name: &str, what: &str| {
        let _ = writeln!(text, "{status:<4}  {name:<12}  {}", crate::admin::format::message(what));
    };
    for check in checks {
        if check.findings.is_empty() {
            line(status_word(None), check.name, &check.passed);
        }
        for (at, finding) in check.findings.iter().enumerate() {
            line(status_word(Some(finding.severity)), check.name, &finding.problem);
            // Consecutive findings with one remedy share it.
            if check.findings.get(at + 1).is_none_or(|next| next.advice != finding.advice) {
                line("", "", &format!("-> {}", finding.advice));
            }
        }
    }
    let failures = render::counted(count(checks, Severity::Failure), "failure");
    format!("{text}\n{failures}, {}\n", render::counted(count(checks, Severity::Warning), "warning"))
}

fn to_json(checks: &[Check]) -> Value {
    let finding = |finding: &Finding| {
        let status = status_word(Some(finding.severity));
        json!({ "status": status, "problem": finding.problem, "advice": finding.advice })
    };
    let check = |check: &Check| {
        let findings: Vec<Value> = check.findings.iter().map(finding).collect();
        json!({ "check": check.name, "status": status_word(check.severity()), "findings": findings })
    };
    json!({
        "failures": count(checks, Severity::Failure),
        "warnings": count(checks, Severity::Warning),
        "checks": checks.iter().map(check).collect::<Vec<_>>(),
    })
}
