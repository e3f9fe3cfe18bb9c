//! Reads the memory and CPU limits of this process from the kernel's control groups, in either of their versions.

use std::fs;
use std::path::{Path, PathBuf};

use super::options::NodeConfig;
use crate::wire::resources::Resources;

/// Returns the limit on the peer messages and large requests in the lanes' inboxes, which fill when the disk is slow. It
/// must hold several values of the maximum size.
pub(super) fn waiting_bytes_max(memory_bytes: u64) -> u64 {
    (memory_bytes / 4).max(64 << 20)
}

/// Returns the budget for the buffers of all Redis connections.
pub(crate) fn client_bytes_max(memory_bytes: u64) -> u64 {
    memory_bytes.clamp(64 << 20, 1 << 30)
}

/// Returns the memory of this process's machine or container, whichever is less.
pub(crate) fn memory_limit_bytes() -> Option<u64> {
    Kernel { root: Path::new("/") }.memory_bytes()
}

/// Returns the memory and threads that the settings allow, beside the memory and CPU that the machine or container provides.
pub(super) fn of(config: &NodeConfig) -> Resources {
    let (memory, kernel) = (config.memory_bytes, Kernel { root: Path::new("/") });
    Resources {
        memory_allowed_bytes: memory + 2 * waiting_bytes_max(memory) + client_bytes_max(memory),
        memory_limit_bytes: kernel.memory_bytes(),
        threads: config.thread_count().into(),
        cpu_limit_millicores: kernel.millicores(),
        encryption: Some(super::encryption::of(&config.data)),
    }
}

/// The kernel's files below a root directory.
struct Kernel<'a> {
    root: &'a Path,
}

impl Kernel<'_> {
    fn memory_bytes(&self) -> Option<u64> {
        let info = fs::read_to_string(self.root.join("proc/meminfo")).unwrap_or_default();
        let total_kib = info.lines().find_map(|line| number_at(line.strip_prefix("MemTotal:")?, 0));
        let limit = |group: PathBuf| read(&group, "memory.max", 0).or_else(|| read(&group, "memory.limit_in_bytes", 0));
        self.groups("memory").into_iter().filter_map(limit).chain(total_kib.map(|kib| kib << 10)).min()
    }

    fn millicores(&self) -> Option<u64> {
        let limit = |group: PathBuf| {
            let quota_us = read(&group, "cpu.max", 0).or_else(|| read(&group, "cpu.cfs_quota_us", 0))?;
            let period_us = read(&group, "cpu.max", 1).or_else(|| read(&group, "cpu.cfs_period_us", 0))?;
            quota_us.saturating_mul(1_000).checked_div(period_us)
        };
        self.groups("cpu").into_iter().filter_map(limit).min()
    }

    /// Returns the directories of this process's group for `controller` and of the groups above it, whose limits all apply.
    /// In a container, only the topmost directory may exist.
    fn groups(&self, controller: &str) -> Vec<PathBuf> {
        let listing = fs::read_to_string(self.root.join("proc/self/cgroup")).unwrap_or_default();
        let mut groups = Vec::new();
        for (controllers, path) in listing.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
            // Version 2 has one hierarchy, whose line names no controller.
            if controllers.is_empty() || controllers.split(',').any(|name| name == controller) {
                let mount = self.root.join("sys/fs/cgroup").join(if controllers.is_empty() { "" } else { controller });
                groups.extend(Path::new(path).ancestors().map(|group| mount.join(group)));
            }
        }
        groups
    }
}

/// Returns the number in field `at` of a control group's file, or `None` if the file is missing or says that there is
/// no limit (`max` or `-1`).
fn read(group: &Path, file: &str, at: usize) -> Option<u64> {
    number_at(&fs::read_to_string(group.join(file)).ok()?, at)
}

fn number_at(text: &str, at: usize) -> Option<u64> {
    text.split_whitespace().nth(at)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(files: &[(&str, &str)]) -> (Option<u64>, Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/meminfo", "MemTotal:  1048576 kB\n")].iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let kernel = Kernel { root: root.path() };
        (kernel.memory_bytes().map(|bytes| bytes >> 20), kernel.millicores())
    }

    #[test]
    fn the_tightest_limit_of_the_groups_above_the_process_applies() {
        let files = [
            ("proc/self/cgroup", "0::/pods/node\n"),
            ("sys/fs/cgroup/pods/memory.max", "268435456\n"),
            ("sys/fs/cgroup/pods/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/pods/node/memory.max", "max\n"),
            ("sys/fs/cgroup/pods/node/cpu.max", "25000 100000\n"),
            ("sys/fs/cgroup/other/memory.max", "1048576\n"),
        ];
        assert_eq!(limits(&files), (Some(256), Some(250)));
    }

    #[test]
    fn a_container_with_version_1_sees_only_its_own_group() {
        let files = [
            ("proc/self/cgroup", "5:memory:/docker/1\n4:cpu,cpuacct:/docker/1\n3:cpuset:/docker/1\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "150000\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ];
        assert_eq!(limits(&files), (Some(512), Some(1_500)));
    }

    #[test]
    fn without_a_limit_the_machine_counts() {
        let files = [
            ("proc/self/cgroup", "5:memory:/\n4:cpu:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ];
        assert_eq!([limits(&files), limits(&[])], [(Some(1_024), None); 2]);
    }
}
