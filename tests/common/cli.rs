//! Runs the command line, and checks its output.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use super::Cluster;

pub const PROGRAM: &str = concat!(env!("PROGRAMS"), "/tidewater");
/// The time limit of a command that may wait for the cluster, for example for a layout change.
const OPERATION_MAX: Duration = Duration::from_secs(150);

/// The command line of some release, with the addresses and the certificates of a cluster.
#[derive(Clone)]
pub struct Cli {
    pub program: PathBuf,
    pub seeds: Vec<String>,
    pub folder: PathBuf,
}

impl Cli {
    /// Builds a command. The line is split at spaces; quoting is not supported.
    pub fn command(&self, line: &str) -> Command {
        let mut command = command_of(&self.program, line.split(' '));
        command.env("TIDEWATER_CONNECT", self.seeds.join(",")).env("TIDEWATER_TLS", self.folder.join("data/tls"));
        command.current_dir(&self.folder);
        command
    }

    pub async fn run(&self, line: &str) -> Output {
        output_within(OPERATION_MAX, &mut self.command(line)).await
    }
}

impl Cluster {
    /// Returns the command line of this build.
    pub fn cli(&self) -> Cli {
        Cli { program: PROGRAM.into(), seeds: self.local.addresses(), folder: self.path().to_owned() }
    }

    /// Runs a command line that ends quickly.
    pub async fn run(&self, line: &str) -> Output {
        output_of(&mut self.cli().command(line)).await
    }

    /// Runs a command line that may wait for a layout change.
    pub async fn operate(&self, line: &str) -> Output {
        output_within(OPERATION_MAX, self.cli().command(line).env("TIDEWATER_TIMEOUT", "5s")).await
    }

    /// Runs `tidewater layout` with a subcommand that prints a plan, and returns the plan's hash.
    pub async fn plan(&self, line: &str) -> String {
        let plan = self.operate(&format!("layout {line} --output json")).await.expect(0).json();
        plan["hash"].as_str().expect("a hash").to_owned()
    }
}

/// The exit code, standard output and standard error of a finished command.
#[derive(Debug)]
pub struct Output {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Output {
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{self:#?}");
        self
    }

    /// Requires this exit code, and all the `parts` on standard error.
    #[track_caller]
    pub fn fails(self, code: i32, parts: &[&str]) {
        told(&self.expect(code).err, parts);
    }

    /// Parses standard output as one JSON value.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }
}

/// Asserts that `text` contains all the `parts`.
#[track_caller]
pub fn told(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "wanted: {part}\ngot: {text}");
    }
}

/// Builds a command of this build that inherits no settings, and has no cluster's address.
pub fn command<A: AsRef<OsStr>>(words: impl IntoIterator<Item = A>) -> Command {
    command_of(PROGRAM.as_ref(), words)
}

fn command_of<A: AsRef<OsStr>>(program: &Path, words: impl IntoIterator<Item = A>) -> Command {
    let mut command = Command::new(program);
    command.args(words);
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("TIDEWATER_") || variable == "RUST_LOG" {
            command.env_remove(variable);
        }
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

pub async fn output_of(command: &mut Command) -> Output {
    output_within(Duration::from_secs(30), command).await
}

pub async fn output_within(longest: Duration, command: &mut Command) -> Output {
    let output = tokio::time::timeout(longest, command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{:?} did not exit", command.as_std())).expect("the program runs");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    Output { code: output.status.code().unwrap_or(-1), out: text(output.stdout), err: text(output.stderr) }
}
