//! Finds Cassandra's libraries and the JVM that runs them.

use std::env::{self, consts::ARCH};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::super::programs::JAVA;
use super::Cql;
use crate::cluster::Outcome;

const HOME: &str = "CASSANDRA_HOME";

pub(in super::super) struct Installation {
    java: PathBuf,
    java_version: String,
    lib: PathBuf,
    version: String,
    /// The agent with which Cassandra measures its objects.
    jamm: PathBuf,
    /// Cassandra's own start script preloads this allocator if the machine has it.
    jemalloc: Option<PathBuf>,
}

impl Installation {
    /// Returns the installation, or an error that says what is missing.
    pub(in super::super) fn find() -> Outcome<Self> {
        Cql::check_driver()?;
        let advice = "name a directory whose lib has the jars of Cassandra 5.0";
        let home = env::var_os(HOME).ok_or_else(|| format!("{HOME} is not set: {advice}"))?;
        let lib = std::path::absolute(Path::new(&home).join("lib"))?;
        let missing = |what| format!("{} has no {what}: in {HOME}, {advice}", lib.display());
        let server = ["cassandra-all-", "apache-cassandra-"].into_iter().find_map(|prefix| jar(&lib, prefix));
        let (_, version) = server.ok_or_else(|| missing("Cassandra"))?;
        let (jamm, _) = jar(&lib, "jamm-").ok_or_else(|| missing("jamm"))?;

        let java =
            env::var_os("JAVA_HOME").map_or_else(|| JAVA.find(), |home| Ok(Path::new(&home).join("bin/java")))?;
        let output = Command::new(&java).env_clear().arg("--version").output();
        let output = output.map_err(|error| format!("cannot run {}: {error}", java.display()))?;
        let java_version = String::from_utf8_lossy(&output.stdout).split(' ').nth(1).unwrap_or("unknown").to_owned();
        if java_version.split('.').next() != Some("17") {
            let java = java.display();
            return Err(format!("Cassandra needs JDK 17, but {java} has version {java_version}: set JAVA_HOME").into());
        }
        let folders = [format!("/usr/lib/{ARCH}-linux-gnu"), "/usr/lib64".to_owned()];
        let jemalloc = folders.iter().map(|folder| Path::new(folder).join("libjemalloc.so.2")).find(|it| it.is_file());
        Ok(Self { java, java_version, lib, version, jamm, jemalloc })
    }

    /// Returns the versions, such as "Cassandra 5.0.9 on JDK 17.0.15, with jemalloc".
    pub(in super::super) fn version(&self) -> String {
        let with = if self.jemalloc.is_some() { "with" } else { "without" };
        format!("Cassandra {} on JDK {}, {with} jemalloc", self.version, self.java_version)
    }

    /// Returns a JVM with Cassandra's libraries, and without the caller's environment.
    pub(super) fn java(&self) -> Command {
        let (mut classpath, mut agent) = (self.lib.join("*").into_os_string(), OsString::from("-javaagent:"));
        classpath.push(":");
        classpath.push(self.lib.join(ARCH).join("*"));
        agent.push(&self.jamm);
        let mut command = Command::new(&self.java);
        command.env_clear().arg("-cp").arg(classpath).arg(agent);
        if let Some(library) = &self.jemalloc {
            command.env("LD_PRELOAD", library).arg(format!("-Dcassandra.libjemalloc={}", library.display()));
        }
        command
    }
}

/// Returns the path and the version of the jar whose name is `prefix` and a version.
fn jar(lib: &Path, prefix: &str) -> Option<(PathBuf, String)> {
    fs::read_dir(lib).ok()?.flatten().find_map(|file| {
        let version = file.file_name().to_str()?.strip_prefix(prefix)?.strip_suffix(".jar")?.to_owned();
        version.starts_with(|first: char| first.is_ascii_digit()).then(|| (file.path(), version))
    })
}
