//! Reads every secret that an operator supplies in a file, a variable or standard input.
//!
//! 1. The reader removes only text that editors and shells add: a byte order mark, line ends, blank lines and comments.
//! 2. Any other text stays part of the secret, because clients may be sending it. [`suspicion`] names a likely mistake.
//! 3. An error names the line and the cause, and never quotes the input.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};

/// The most bytes that are read from a file or a stream.
const INPUT_BYTES_MAX: u64 = 1 << 20;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A value that no message or log may contain. It has no `Display`, and its `Debug` shows nothing.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SecretValue<T = String>(T);

impl<T> SecretValue<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the value, for the parser, cipher or protocol that needs it.
    pub(crate) fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for SecretValue<T> {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("(hidden)")
    }
}

impl SecretValue {
    /// Returns the secrets of a text that has one on each line, with their line numbers.
    pub(crate) fn entries(&self) -> io::Result<Vec<(usize, SecretValue)>> {
        let lines = (1..).zip(self.0.lines()).filter(|(_, line)| !is_blank(line));
        let (comments, entries): (Vec<_>, Vec<_>) = lines.partition(|(_, line)| is_comment(line));
        let entries = match comments[..] {
            _ if !entries.is_empty() => entries,
            // The only line of a file may be a passphrase that starts like a comment.
            [only] if only.1.contains(char::is_alphanumeric) => vec![only],
            [] => return Err(invalid("is empty")),
            [(number, _), ..] => return Err(invalid(format!("has only comments, from line {number} on"))),
        };
        Ok(entries.into_iter().map(|(number, line)| (number, Self(line.to_owned()))).collect())
    }
}

/// Reads a text file in UTF-8 or UTF-16. In the result, a line feed ends each line.
pub(crate) fn read_file(path: &Path) -> io::Result<SecretValue> {
    let mut bytes = Vec::new();
    File::open(path)?.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    decode(&bytes)
}

/// Returns the secret in a variable or flag, without the byte order mark and line end of a file that it was copied from.
pub(crate) fn from_variable(text: &str) -> io::Result<SecretValue> {
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(invalid("is not UTF-8 text"));
    }
    // An empty result would mean "not set", which can leave a listener without a password.
    if !text.is_empty() && is_blank(text) {
        return Err(invalid("has only white space"));
    }
    Ok(SecretValue(text.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(['\r', '\n']).to_owned()))
}

/// Reads the first secret of a stream, without waiting for the stream's end. A first line that is not text is the secret.
pub(crate) fn read_first(input: impl BufRead) -> io::Result<SecretValue<Vec<u8>>> {
    let (mut input, mut bytes, mut start) = (input.take(INPUT_BYTES_MAX + 1), Vec::new(), 0);
    while input.read_until(b'\n', &mut bytes)? > 0 {
        if utf16_order(&bytes).is_some() {
            continue;
        }
        match decode(&bytes[start..]) {
            Ok(text) if text.0.lines().all(|line| is_blank(line) || is_comment(line)) => start = bytes.len(),
            Err(_) if start == 0 => {
                for ending in *b"\n\r" {
                    bytes.pop_if(|last| *last == ending);
                }
                return Ok(SecretValue(bytes));
            }
            _ => break,
        }
    }
    let (_, first) = decode(&bytes)?.entries()?.swap_remove(0);
    Ok(SecretValue(first.0.into_bytes()))
}

/// Describes the part of `secret` that its author probably did not mean to include, as the predicate of a sentence.
pub(crate) fn suspicion(secret: &str) -> Option<&'static str> {
    let is_enclosed = |(open, close): (char, char)| secret.strip_prefix(open).is_some_and(|rest| rest.ends_with(close));
    if secret.contains(|letter: char| letter.is_control() || is_invisible(letter)) {
        Some("contains a control or invisible character, which counts as part of the secret")
    } else if secret.contains(char::REPLACEMENT_CHARACTER) {
        Some("is not UTF-8 text, so clients must send the same bytes")
    } else if secret.trim() != secret {
        Some("starts or ends with a space, which counts as part of the secret")
    } else if is_comment(secret) || secret.contains(" # ") {
        Some("seems to contain a comment, which counts as part of the secret")
    } else if [('"', '"'), ('\'', '\''), ('“', '”'), ('[', ']')].into_iter().any(is_enclosed) {
        Some("is in quotes or brackets, which count as part of the secret")
    } else {
        None
    }
}

/// Returns true if `text` contains a private key, as when an operator gives a key in place of its path.
pub(crate) fn has_private_key(text: &str) -> bool {
    private_key_start(text).is_some()
}

/// Returns true if `text` contains a private key, or a URL with credentials.
pub(crate) fn has_secret(text: &str) -> bool {
    has_private_key(text) || text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'))
}

/// Returns the offset of the first private key in `text`: a PEM section, an age key, or either in base64.
pub(crate) fn private_key_start(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let starts_word = |at: &usize| match bytes[..*at] {
        // `Debug` writes white space as an escape sequence that ends in a letter.
        [] | [.., b'\\', b'n' | b'r' | b't'] => true,
        [.., before] => !before.is_ascii_alphanumeric(),
    };
    let encoded = (0..bytes.len()).filter(starts_word).find(|at| starts_with_encoded_key(&bytes[*at..]));
    [text.find("PRIVATE KEY-----"), text.find("AGE-SECRET-KEY-"), encoded].into_iter().flatten().min()
}

/// Recognizes the body of a PEM key, and a whole key file in base64, as in the data of a Kubernetes Secret.
fn starts_with_encoded_key(text: &[u8]) -> bool {
    let Some(Ok(start)) = text.get(..48).map(|start| BASE64_STANDARD.decode(start)) else { return false };
    match &start[..] {
        // In DER, every form of key is a sequence whose first item is the version 0 or 1.
        [0x30, 0x82, _, _, 2, 1, 0 | 1, ..] | [0x30, 0x81, _, 2, 1, 0 | 1, ..] | [0x30, _, 2, 1, 0 | 1, ..] => true,
        _ => {
            let start = String::from_utf8_lossy(&start);
            ["PRIVATE KEY", "BEGIN EC PARAMETERS", "AGE-SECRET-KEY-", "# created: "]
                .iter()
                .any(|sign| start.contains(sign))
        }
    }
}

/// Returns true for the characters, other than control characters, that a terminal shows as nothing or as a plain space.
pub(crate) fn is_invisible(letter: char) -> bool {
    matches!(letter, '\u{a0}' | '\u{ad}' | '\u{2000}'..='\u{200f}' | '\u{2028}'..='\u{202f}' | '\u{2060}'..='\u{2069}')
        || letter == BYTE_ORDER_MARK
}

fn is_blank(line: &str) -> bool {
    line.chars().all(|letter| letter.is_whitespace() || letter.is_control() || is_invisible(letter))
}

/// A comment needs white space or nothing after its `#`, because a generated password can start with that sign.
fn is_comment(line: &str) -> bool {
    let rest = line.trim_start().strip_prefix('#');
    rest.is_some_and(|rest| rest.trim_start_matches('#').chars().next().is_none_or(char::is_whitespace))
}

/// Returns the function that decodes a code unit, if `bytes` start with a byte order mark of UTF-16.
fn utf16_order(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn decode(bytes: &[u8]) -> io::Result<SecretValue> {
    if bytes.len() as u64 > INPUT_BYTES_MAX {
        return Err(invalid(format!("the input has more than {INPUT_BYTES_MAX} bytes")));
    }
    let text = match (utf16_order(bytes), bytes.as_chunks::<2>()) {
        (Some(unit), (pairs, [])) => String::from_utf16_lossy(&pairs.iter().copied().map(unit).collect::<Vec<_>>()),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    let mut decoded = String::new();
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split_terminator(['\r', '\n'])) {
        // Concatenated files have a byte order mark on later lines too.
        let line = line.trim_start_matches(BYTE_ORDER_MARK);
        if line.contains(['\0', char::REPLACEMENT_CHARACTER]) {
            return Err(invalid(format!("line {number} is not UTF-8 text")));
        }
        decoded.extend([line, "\n"]);
    }
    Ok(SecretValue(decoded))
}

fn invalid(cause: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.into())
}

#[cfg(test)]
pub(crate) mod tests;
