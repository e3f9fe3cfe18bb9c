//! Import input: directory traversal, keys for files, and a length-limited line reader.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt};

use crate::admin::CliError;

/// The file name prefix of default journals.
pub const JOURNAL_NAME: &str = ".tidewater-import-";
/// The maximum length of one record. It allows for the largest configurable value (128 MiB) growing sixfold through
/// JSON escaping.
pub const LINE_BYTES_MAX: u64 = 1 << 30;

pub fn is_ndjson(path: &Path) -> bool {
    path.as_os_str() == "-" || path.extension().is_some_and(|extension| extension == "ndjson")
}

/// Returns true if `path` is read as records, or false if it is a file or directory stored as values. Returns a usage
/// error for a missing path or a special file.
pub fn has_lines(path: &Path) -> Result<bool, CliError> {
    if path.as_os_str() == "-" {
        return Ok(true);
    }
    let wrong = |error: io::Error| CliError::usage(format!("{}: {error}", path.display()));
    let metadata = std::fs::metadata(path).map_err(wrong)?;
    if !metadata.is_file() && !metadata.is_dir() {
        return Err(CliError::usage(format!(
            "{} is neither a file nor a folder: pipe its contents into `tidewater import -`, which reads NDJSON",
            path.display()
        )));
    }
    Ok(metadata.is_file() && is_ndjson(path))
}

/// Iterates over every file at or below `path`, in name order. Symbolic links below `path` are skipped, so the
/// traversal cannot loop.
pub fn walk(path: PathBuf) -> impl Iterator<Item = Result<PathBuf, (PathBuf, io::Error)>> {
    let mut first = true;
    let mut waiting = vec![path];
    std::iter::from_fn(move || {
        while let Some(path) = waiting.pop() {
            // Only the root, which the user named, is followed if it is a symbolic link.
            let metadata = if first { std::fs::metadata(&path) } else { std::fs::symlink_metadata(&path) };
            first = false;
            let metadata = match metadata {
                Ok(metadata) => metadata,
                Err(error) => return Some(Err((path, error))),
            };
            if metadata.is_file() {
                return Some(Ok(path));
            }
            if metadata.is_dir() {
                let entries = std::fs::read_dir(&path).and_then(|entries| {
                    entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()
                });
                match entries {
                    Ok(mut entries) => {
                        entries.sort_unstable_by(|left, right| right.cmp(left));
                        waiting.append(&mut entries);
                    }
                    Err(error) => return Some(Err((path, error))),
                }
            }
        }
        None
    })
}

/// Like [`walk`], but skips default journals and the explicit `journal`, so that an import does not store its own
/// journal.
pub fn files(path: &Path, journal: Option<&Path>) -> impl Iterator<Item = Result<PathBuf, (PathBuf, io::Error)>> {
    let journal = journal.and_then(|journal| std::fs::canonicalize(journal).ok());
    walk(path.to_owned()).filter(move |found| !found.as_ref().is_ok_and(|file| is_journal(file, journal.as_deref())))
}

fn is_journal(file: &Path, named: Option<&Path>) -> bool {
    let Some(name) = file.file_name() else { return false };
    let is_named =
        |named: &Path| named.file_name() == Some(name) && std::fs::canonicalize(file).is_ok_and(|file| file == named);
    name.as_bytes().starts_with(JOURNAL_NAME.as_bytes()) || named.is_some_and(is_named)
}

/// The key under which a file is stored: `prefix` followed by the path as given, without a leading `./`.
pub fn key_of(prefix: &str, path: &Path) -> Bytes {
    let path = path.as_os_str().as_bytes();
    let mut bare = path;
    while let Some(rest) = bare.strip_prefix(b"./") {
        bare = rest;
    }
    Bytes::from([prefix.as_bytes(), bare].concat())
}

/// The result of [`read_line`].
pub enum Line {
    Text(Vec<u8>),
    /// The line exceeded the limit and was skipped; the value is its length in bytes.
    TooLong(u64),
    End,
}

/// Reads the next line without its `\n`, buffering at most `bytes_max` bytes.
pub async fn read_line(reader: &mut (impl AsyncBufRead + Unpin), bytes_max: u64) -> io::Result<Line> {
    let mut line = Vec::new();
    let mut bytes = 0_u64;
    loop {
        let read = reader.fill_buf().await?;
        if read.is_empty() && bytes == 0 {
            return Ok(Line::End);
        }
        let end = read.iter().position(|byte| *byte == b'\n');
        let part = &read[..end.unwrap_or(read.len())];
        bytes += part.len() as u64;
        if bytes <= bytes_max {
            line.extend_from_slice(part);
        }
        let (taken, over) = (part.len() + usize::from(end.is_some()), end.is_some() || read.is_empty());
        reader.consume(taken);
        if over {
            return Ok(if bytes <= bytes_max { Line::Text(line) } else { Line::TooLong(bytes) });
        }
        // A non-zero count marks the line as started, so that end of input returns the line instead of `End`.
        bytes = bytes.max(1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    #[test]
    fn walk_is_sorted_and_skips_symlinks() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(at("b/c")).expect("made");
        for file in ["b/c/1", "b/2", "a", "z"] {
            std::fs::write(at(file), file).expect("written");
        }
        std::os::unix::fs::symlink(folder.path(), at("b/loop")).expect("linked");
        let found: Vec<PathBuf> = walk(folder.path().to_owned()).map(|found| found.expect("readable")).collect();
        assert_eq!(found, ["a", "b/2", "b/c/1", "z"].map(at));
        assert_eq!(walk(at("missing")).filter(Result::is_err).count(), 1);
        assert_eq!(walk(at("z")).count(), 1);
    }

    #[test]
    fn journals_are_not_imported() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |name: &str| folder.path().join(name);
        std::fs::create_dir(at("other")).expect("made");
        for file in [".tidewater-import-11951dbf6c956a9a", "named", "notes", "other/named"] {
            std::fs::write(at(file), file).expect("written");
        }
        let found = |journal: Option<&Path>| -> Vec<PathBuf> {
            files(folder.path(), journal).map(|found| found.expect("readable")).collect()
        };
        assert_eq!(found(None), ["named", "notes", "other/named"].map(at));
        assert_eq!(found(Some(at("other/../named").as_path())), ["notes", "other/named"].map(at));
    }

    #[test]
    fn a_key_is_the_path_as_typed() {
        assert_eq!(key_of("", Path::new("./photos/a.jpg")), "photos/a.jpg");
        assert_eq!(key_of("backup/", Path::new("notes.txt")), "backup/notes.txt");
        assert_eq!(key_of("", Path::new("/etc/hosts")), "/etc/hosts");
    }

    #[tokio::test]
    async fn lines_are_read_with_a_bound() {
        async fn lines(bytes: Vec<u8>) -> Vec<Result<String, u64>> {
            let mut reader = BufReader::new(&bytes[..]);
            let mut lines = Vec::new();
            loop {
                match read_line(&mut reader, 10).await.expect("readable") {
                    Line::Text(line) => lines.push(Ok(String::from_utf8(line).expect("text"))),
                    Line::TooLong(bytes) => lines.push(Err(bytes)),
                    Line::End => return lines,
                }
            }
        }
        assert_eq!(lines(b"".to_vec()).await, []);
        assert_eq!(lines(b"a\nb".to_vec()).await, [Ok("a".into()), Ok("b".into())]);
        assert_eq!(lines(b"a\n\nb\n".to_vec()).await, [Ok("a".into()), Ok(String::new()), Ok("b".into())]);
        assert_eq!(
            lines(b"0123456789\n0123456789x\nshort\n".to_vec()).await,
            [Ok("0123456789".into()), Err(11), Ok("short".into())]
        );
    }
}
