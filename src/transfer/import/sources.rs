//! Import input: deciding how each path is read, directory traversal, keys for files, and a length-limited line reader.

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt};

use super::decode::{Decoder, GZIP_TRUNCATED};
use crate::admin::CliError;

/// The file name prefix of an import's journal (its progress file) when `--journal` gives no path.
pub const JOURNAL_NAME: &str = ".tidewater-import-";
/// The maximum length of one record. It allows for the largest configurable value (128 MiB) growing sixfold through
/// JSON escaping.
pub const LINE_BYTES_MAX: u64 = 1 << 30;

const RECORD_EXTENSIONS: [&str; 4] = ["ndjson", "jsonl", "ldjson", "jsonlines"];
/// The file name extensions of compressed files. Import can read only gzip. The others are listed so that such a record
/// file is rejected instead of stored as a value.
const COMPRESSION_EXTENSIONS: [&str; 7] = ["gz", "gzip", "zst", "xz", "bz2", "lz4", "zip"];

/// How a path is imported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reading {
    /// The file, or standard input, holds records that name their own keys.
    Records,
    /// The file, or every file in the directory, is stored as one string under its path.
    Values,
}

/// A path from the command line and the way it is imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Source {
    pub path: PathBuf,
    pub reading: Reading,
    /// True if the file was recognised as records by its content and not by its name.
    pub is_sniffed: bool,
}

impl Source {
    /// Decides how to import `path`. Unless `forced` says otherwise, a file is read as records if it has a record
    /// extension or starts with a valid record. Returns a usage error if the path cannot be imported that way.
    pub(crate) fn classify(path: &Path, forced: Option<Reading>) -> Result<Self, CliError> {
        let source = |reading, is_sniffed| Ok(Self { path: path.to_owned(), reading, is_sniffed });
        let usage = |problem: &str| Err(CliError::usage(format!("{} {problem}", path.display())));
        if is_stdin(path) {
            return match forced {
                Some(Reading::Values) => Err(CliError::usage(
                    "standard input has no path to use as a key: store it with `tidewater put KEY --file -`",
                )),
                _ => source(Reading::Records, false),
            };
        }
        let metadata =
            std::fs::metadata(path).map_err(|error| CliError::usage(format!("{}: {error}", path.display())))?;
        match forced {
            Some(Reading::Records) if metadata.is_dir() => {
                usage("is a folder, and files inside a folder are always stored as values: name the record files")
            }
            _ if metadata.is_dir() => source(Reading::Values, false),
            _ if !metadata.is_file() => usage(
                "is neither a file nor a folder: pipe its contents into `tidewater import -`, which reads records",
            ),
            Some(reading) => source(reading, false),
            None if is_ndjson(path) => source(Reading::Records, false),
            // A file that cannot be opened is reported when it is read as a value.
            None if File::open(path).and_then(Decoder::new).is_ok_and(Decoder::starts_with_record) => {
                source(Reading::Records, true)
            }
            None => source(Reading::Values, false),
        }
    }

    /// Returns true for a file that will be stored as a value but may be a record file with a faulty start, such as a
    /// comment or a misspelt field.
    pub(crate) fn resembles_records(&self) -> bool {
        self.reading == Reading::Values
            && self.path.is_file()
            && File::open(&self.path).and_then(Decoder::new).is_ok_and(Decoder::mentions_record_fields)
    }

    /// Decodes a record file once without importing it, unless it is plain NDJSON. This finds truncation and syntax
    /// errors before any write. It also verifies the gzip checksum, which comes last: without this pass, corrupt
    /// records could be written before the corruption is noticed.
    pub(crate) fn verify(&self) -> Result<(), CliError> {
        if self.reading == Reading::Values || is_stdin(&self.path) {
            return Ok(());
        }
        let decode = || {
            let file = File::open(&self.path)?;
            // Too short to contain the gzip magic number, as after a failed download.
            if has_extension(&self.path, &["gz", "gzip"]) && file.metadata()?.len() < 2 {
                return Err(io::Error::other(GZIP_TRUNCATED));
            }
            let decoder = Decoder::new(file)?;
            if decoder.is_plain { Ok(()) } else { decoder.copy_lines(&mut io::sink(), LINE_BYTES_MAX) }
        };
        decode().map_err(|error| CliError::failed(format!("{}: {error}\nNothing was imported.", self.path.display())))
    }
}

pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|extension| found.eq_ignore_ascii_case(extension)))
}

/// Returns true if `path` is `-` or has a record extension such as `.ndjson` or `.jsonl`, in any letter case and
/// optionally followed by a compression extension.
pub fn is_ndjson(path: &Path) -> bool {
    let is_compressed = has_extension(path, &COMPRESSION_EXTENSIONS);
    let name = path.file_stem().filter(|_| is_compressed).map_or(path, Path::new);
    is_stdin(path) || has_extension(name, &RECORD_EXTENSIONS)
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
    fn record_files_are_recognised_by_name_or_content_unless_forced() {
        let folder = tempfile::tempdir().expect("a folder");
        let record = r#"{"key":"a","string":"x"}"#;
        let array = format!("[{record}]");
        for (name, content, forced, expected) in [
            ("a.ndjson", "rubbish", None, Reading::Records),
            ("a.jsonl", "rubbish", None, Reading::Records),
            ("A.NDJSON", "rubbish", None, Reading::Records),
            ("a.JsonL.GZ", "rubbish", None, Reading::Records),
            ("a.ndjson.zst", "rubbish", None, Reading::Records),
            ("array.json", array.as_str(), None, Reading::Records),
            ("backup", record, None, Reading::Records),
            ("config.json", r#"{"key":"a","colour":"red"}"#, None, Reading::Values),
            ("notes.txt.gz", "rubbish", None, Reading::Values),
            ("a.ndjson.md", "rubbish", None, Reading::Values),
            ("b.ndjson", record, Some(Reading::Values), Reading::Values),
            ("b.txt", "rubbish", Some(Reading::Records), Reading::Records),
        ] {
            let path = folder.path().join(name);
            std::fs::write(&path, content).expect("written");
            assert_eq!(Source::classify(&path, forced).expect(name).reading, expected, "{name}");
        }
        let inner = folder.path().join("folder.ndjson");
        std::fs::create_dir(&inner).expect("made");
        assert!(Source::classify(&inner, None).expect("a folder holds values").reading != Reading::Records);
    }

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
