//! Reads secrets, which can come from files: the setting `NAME_file` names a file that holds the value of `NAME`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use toml::Value;
use toml::de::DeValue;

use super::kinds::{Kind, Raw, path};
use super::reader::{Reader, Section};

/// Maximum size of a file with a secret.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Reads the setting `name`, or the file that `{name}_file` names. The file has one line for each item of a list.
pub(super) fn read<'a, T: Default + PartialEq + 'static>(
    reader: &mut Reader<'a>,
    section: &Section<'a>,
    name: &str,
    kind: impl Fn() -> Kind<T>,
    base: &Path,
) -> T {
    let (given, file_setting) = (reader.or(section, name, kind(), T::default()), format!("{name}_file"));
    let Some(file) = reader.or(section, &file_setting, optional_path(base), None) else { return given };
    let value = match given == T::default() {
        true => parse(&file, &kind()).map_err(|why| format!("{} {why}", file.display())),
        false => Err(format!("cannot be used with {}: remove one of them", section.field(name))),
    };
    value.unwrap_or_else(|message| {
        reader.fault(&section.field(&file_setting), message);
        given
    })
}

/// Returns the value in `file`. An error never quotes the file's contents.
fn parse<T>(file: &Path, kind: &Kind<T>) -> Result<T, String> {
    let mut text = String::new();
    File::open(file)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| format!("cannot be read: {error}"))?;
    let lines: Vec<Value> = text.lines().filter(|line| !line.is_empty()).map(Value::from).collect();
    if lines.is_empty() || text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("is empty or has more than {FILE_BYTES_MAX} bytes"));
    }
    // The lines are parsed as TOML values, because a list in plain text would be split at each comma in a password.
    let read = |value: Value| (kind.read)(Raw::Toml(DeValue::parse(&value.to_string()).ok()?.get_ref()));
    let single = (lines.len() == 1).then(|| lines[0].clone());
    read(Value::Array(lines))
        .or_else(|| read(single?))
        .ok_or_else(|| format!("has a value that is not allowed: use {}, with one item on each line", kind.allowed))
}

/// A path for which the empty text means "not set".
fn optional_path(base: &Path) -> Kind<Option<PathBuf>> {
    let Kind { read, allowed, .. } = path(base);
    let read = move |raw: Raw| if raw.text() == Some("") { Some(None) } else { read(raw).map(Some) };
    let show = |file: &Option<PathBuf>| file.as_ref().map_or("\"\"".to_owned(), |file| file.display().to_string());
    Kind { read: Box::new(read), show: Box::new(show), allowed, secret: false }
}
