//! Finds the programs that the comparison starts.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use crate::cluster::Outcome;

pub(super) const IP: Program = Program { name: "ip", package: Some("iproute2") };
pub(super) const REDIS: Program = Program { name: "redis-server", package: Some("redis-server") };
pub(super) const ETCD: Program = Program { name: "etcd", package: Some("etcd-server") };
pub(super) const JAVA: Program = Program { name: "java", package: Some("openjdk-17-jre-headless") };
pub(super) const TIDEWATER: Program = Program { name: "tidewater", package: None };

#[derive(Clone, Copy)]
pub(super) struct Program {
    name: &'static str,
    /// The Debian package, or `None` for a program that is installed beside the benchmark.
    package: Option<&'static str>,
}

impl Program {
    /// Returns the program's path, or an error that says how to get it.
    pub(super) fn find(self) -> Outcome<PathBuf> {
        let name = self.name;
        let (paths, advice): (Vec<_>, _) = match self.package {
            Some(package) => (
                env::split_paths(&env::var_os("PATH").unwrap_or_default()).map(|folder| folder.join(name)).collect(),
                format!("is not on PATH: install the Debian package {package}"),
            ),
            None => (vec![env::current_exe()?.with_file_name(name)], "is missing beside tidewater-bench".to_owned()),
        };
        Ok(paths.into_iter().find(|path| path.is_file()).ok_or_else(|| format!("{name} {advice}"))?)
    }

    /// Returns a command without the caller's environment, from which the servers would take settings and proxies.
    pub(super) fn command(self) -> Outcome<Command> {
        let mut command = Command::new(self.find()?);
        command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
        // etcd 3.4 starts on Arm only with this variable.
        command.envs(cfg!(target_arch = "aarch64").then_some(("ETCD_UNSUPPORTED_ARCH", "arm64")));
        Ok(command)
    }

    /// Returns the name and version, such as "etcd 3.4.23".
    pub(super) fn version(self) -> Outcome<String> {
        let output = self.command()?.arg("--version").output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let version = text.split([' ', '=', '\n']).find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
        let build = if self.package.is_none() && cfg!(debug_assertions) { " (development build)" } else { "" };
        Ok(format!("{} {}{build}", self.name, version.unwrap_or("of an unknown version")))
    }
}
