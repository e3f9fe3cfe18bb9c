//! Reads the memory of server processes, and the CPU time of a JVM's compilers.

use std::fs;

/// Returns the resident memory that is not backed by a file. The page cache thus counts for neither store, whether it
/// maps its files or reads them.
pub(super) fn anonymous_bytes(pids: &[u32]) -> u64 {
    let kib = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse::<u64>().ok())
    };
    pids.iter().filter_map(kib).sum::<u64>() * 1_024
}

/// The time of the JIT compilers' threads.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Compilers {
    pub(super) running_us: f64,
    /// The time in which they had work but no core. A starved compiler uses little CPU, and yet is not idle.
    pub(super) waiting_us: f64,
}

impl Compilers {
    /// Returns `None` if the processes have no such threads, or the kernel does not report their time.
    pub(super) fn of(pids: &[u32]) -> Option<Self> {
        let threads = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok()).flatten().flatten();
        let times = threads.filter_map(|thread| {
            let read = |name| fs::read_to_string(thread.path().join(name)).ok();
            // The kernel cuts "C1 CompilerThread0" and "C2 CompilerThread0" to 15 bytes.
            read("comm").filter(|name| name.contains(" CompilerThre"))?;
            let line = read("schedstat")?;
            let mut us = line.split(' ').filter_map(|ns| Some(ns.parse::<f64>().ok()? / 1e3));
            Some(Self { running_us: us.next()?, waiting_us: us.next()? })
        });
        times.reduce(|sum, one| Self {
            running_us: sum.running_us + one.running_us,
            waiting_us: sum.waiting_us + one.waiting_us,
        })
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self { running_us: self.running_us - earlier.running_us, waiting_us: self.waiting_us - earlier.waiting_us }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn only_the_threads_of_a_compiler_count() {
        let own = [std::process::id()];
        assert!(Compilers::of(&own).is_none() && anonymous_bytes(&own) > 0);
        let compile = move || {
            let began = Instant::now();
            while began.elapsed().as_secs() < 60 {
                if Compilers::of(&own).is_some_and(|compilers| compilers.running_us > 10_000.0) {
                    return true;
                }
            }
            false
        };
        assert!(std::thread::Builder::new().name("C2 CompilerThread0".into()).spawn(compile).unwrap().join().unwrap());
    }
}
