//! The audit log: one line per administrative action, in the node's log and in a file in the data directory.
//!
//! A thread of its own writes the file, so that a slow disk delays no request.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::time::{Duration, UNIX_EPOCH};

use super::Origin;
use crate::data::acl::printable;
use crate::host::clock;
use crate::storage::folder::{AUDIT_LOG, AUDIT_LOG_OLD};

/// The size at which the file is renamed, replacing the previous old file.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of lines that wait for the disk.
const QUEUE_LINES_MAX: usize = 1_024;
const DETAIL_BYTES_MAX: usize = 16 << 10;

/// The default value writes only to the node's log.
#[derive(Default)]
pub(super) struct AuditLog(Option<SyncSender<String>>);

impl AuditLog {
    /// Starts the thread that writes to the file in `folder`. The thread ends when the log is dropped.
    pub(super) fn start(folder: PathBuf) -> io::Result<Self> {
        let (sender, lines) = mpsc::sync_channel::<String>(QUEUE_LINES_MAX);
        std::thread::Builder::new().name("audit".into()).spawn(move || {
            while let Ok(mut text) = lines.recv() {
                text.extend(lines.try_iter().take(QUEUE_LINES_MAX));
                if let Err(error) = append(&folder, &text, FILE_BYTES_MAX) {
                    tracing::error!(%error, "cannot write to {}", folder.join(AUDIT_LOG).display());
                }
            }
        })?;
        Ok(Self(Some(sender)))
    }

    pub(super) fn record(&self, user: &str, origin: Origin, action: &str, detail: &str) {
        let [user, action, detail] = [user, action, detail].map(|text| printable(text.as_bytes(), DETAIL_BYTES_MAX));
        let line = format!("user=\"{user}\" {origin} action=\"{action}\" detail=\"{detail}\"");
        tracing::info!("audit: {line}");
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(clock::wall_ms()));
        if self.0.as_ref().is_some_and(|sender| sender.try_send(format!("{time} {line}\n")).is_err()) {
            tracing::error!("the disk is too slow for {AUDIT_LOG}, which lacks this line: {line}");
        }
    }
}

/// Appends and fsyncs `text`. The file is opened each time, so that an operator may move it away.
fn append(folder: &Path, text: &str, bytes_max: u64) -> io::Result<()> {
    let path = folder.join(AUDIT_LOG);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= bytes_max) {
        fs::rename(&path, folder.join(AUDIT_LOG_OLD))?;
    }
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::access::Protocol;

    #[test]
    fn a_full_file_replaces_the_old_one() {
        let folder = tempfile::tempdir().unwrap();
        for line in ["1\n", "2\n", "3\n", "4\n", "5\n"] {
            append(folder.path(), line, 4).unwrap();
        }
        let read = |name| fs::read_to_string(folder.path().join(name)).unwrap();
        assert_eq!([read(AUDIT_LOG_OLD), read(AUDIT_LOG)], ["3\n4\n", "5\n"]);
    }

    #[test]
    fn a_record_is_one_line_whatever_its_texts_contain() {
        let (sender, lines) = mpsc::sync_channel(1);
        let origin = Origin { protocol: Protocol::Resp, address: None };
        AuditLog(Some(sender)).record("ada", origin, "flushall", "a\"\r\n\x1b[0m");
        let line = lines.recv().unwrap();
        let (_time, rest) = line.split_once(' ').unwrap();
        assert_eq!(rest, "user=\"ada\" protocol=resp addr=? action=\"flushall\" detail=\"a\\\"\\r\\n\\x1b[0m\"\n");
    }
}
