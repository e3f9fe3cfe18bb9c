//! Reads the figures of this process and its machine from the kernel.

use std::fs;

use socket2::{Domain, Socket, Type};

use crate::net::options::NetOptions;

/// The figures behind the standard `process_*` metrics.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct ProcessStats {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub threads: u64,
    /// The Unix time at which the process started.
    pub start_seconds: u64,
    pub open_files: u64,
    pub open_files_max: u64,
}

impl ProcessStats {
    /// Reads `/proc`. Returns `None` if it is not mounted. This lists the open files, so it should not run on a lane.
    pub(in crate::host) fn read() -> Option<Self> {
        let text = |path: &str| fs::read_to_string(path).ok();
        let number_after = |text: &str, prefix: &str| -> Option<u64> {
            text.lines().find_map(|line| line.strip_prefix(prefix))?.split_whitespace().next()?.parse().ok()
        };
        let stat = text("/proc/self/stat")?;
        // The program's name is field 2 and can contain spaces. proc(5) numbers the fields from 1.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let ticks_per_second = system_value(libc::_SC_CLK_TCK)?;
        Some(Self {
            cpu_seconds: (field(14)? + field(15)?) as f64 / ticks_per_second as f64,
            resident_bytes: field(24)? * system_value(libc::_SC_PAGESIZE)?,
            virtual_bytes: field(23)?,
            threads: field(20)?,
            start_seconds: number_after(&text("/proc/stat")?, "btime")? + field(22)? / ticks_per_second,
            open_files: fs::read_dir("/proc/self/fd").ok()?.count() as u64,
            open_files_max: system_value(libc::_SC_OPEN_MAX)?,
        })
    }
}

fn system_value(name: libc::c_int) -> Option<u64> {
    // SAFETY: sysconf takes an integer and has no preconditions.
    u64::try_from(unsafe { libc::sysconf(name) }).ok().filter(|value| *value > 0)
}

/// Returns the receive and send buffer sizes that the kernel grants to a socket that asks for as much as the QUIC
/// endpoint does. The test socket is never bound.
pub(super) fn udp_buffer_bytes() -> Option<[u64; 2]> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).ok()?;
    let wanted = NetOptions::default().socket_buffer_bytes;
    socket.set_recv_buffer_size(wanted).ok()?;
    socket.set_send_buffer_size(wanted).ok()?;
    // Linux reports twice the granted size (socket(7)).
    Some([socket.recv_buffer_size().ok()?, socket.send_buffer_size().ok()?].map(|bytes| bytes as u64 / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_of_this_process_are_plausible() {
        let stats = ProcessStats::read().unwrap();
        assert!(stats.resident_bytes > 1 << 20 && stats.virtual_bytes > stats.resident_bytes, "{stats:?}");
        assert!(stats.threads >= 1 && (3..=stats.open_files_max).contains(&stats.open_files), "{stats:?}");
        assert!(stats.start_seconds > 1_700_000_000, "{stats:?}");
    }
}
