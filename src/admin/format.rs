//! Formats bytes, tables, sizes, durations and counts as text, and re-exports the JSON form of bytes.

use std::fmt::Write;
use std::time::Duration;

use crate::net::secret::{is_invisible, private_key_start};
pub use crate::records::json::{bytes_of_json, json_bytes};

/// Escapes the control and invisible characters of a message, except newline and tab. A message that quotes a private key
/// ends there, because a damaged key has no certain end.
pub(crate) fn message(text: &str) -> String {
    if let Some(at) = private_key_start(text) {
        let line_end = if text.ends_with('\n') { "\n" } else { "" };
        return format!("{}(a private key; the rest is hidden){line_end}", message(&text[..at]));
    }
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\n' | '\t' => out.push(letter),
            _ if letter.is_control() || is_invisible(letter) => out.extend(letter.escape_default()),
            _ => out.push(letter),
        }
    }
    out
}

/// Formats bytes for a terminal. UTF-8 is kept, with control characters other than newline and tab escaped. Other data
/// is quoted and escaped as in `redis-cli`.
pub fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => {
            let mut out = String::with_capacity(text.len());
            for letter in text.chars() {
                if letter.is_control() && letter != '\n' && letter != '\t' {
                    out.extend(letter.escape_default());
                } else {
                    out.push(letter);
                }
            }
            out
        }
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}

/// Like [`text`], but also escapes line breaks. Every listing formats users' text with this function, so that one entry
/// cannot look like two.
pub(crate) fn one_line(bytes: &[u8]) -> String {
    text(bytes).replace('\n', "\\n")
}

/// Formats bytes as lower-case hexadecimal digits.
pub fn hexadecimal(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Formats rows as left-aligned columns separated by two spaces, without trailing whitespace.
pub fn columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width =
        |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..count).map(width).collect();
    let mut out = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, "{cell:<width$}  ");
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Formats a size in binary units: `17 B`, `1.5 KiB`, `3.2 GiB`.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut size = count as f64 / 1024.0;
    let mut unit = UNITS[0];
    for next in &UNITS[1..] {
        if size < 1023.95 {
            break;
        }
        size /= 1024.0;
        unit = next;
    }
    format!("{size:.1} {unit}")
}

/// Formats a duration: `850 us`, `1.2 ms`, `3.4 s`, `2 m 05 s`, `3 h 20 m`, `5 d 4 h`.
pub fn duration(time: Duration) -> String {
    let us = time.as_micros();
    let s = time.as_secs();
    match s {
        0 if us < 1_000 => format!("{us} us"),
        0 => format!("{:.1} ms", us as f64 / 1e3),
        1..60 => format!("{:.1} s", time.as_secs_f64()),
        60..3_600 => format!("{} m {:02} s", s / 60, s % 60),
        3_600..86_400 => format!("{} h {:02} m", s / 3_600, s % 3_600 / 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3_600),
    }
}

/// Formats a count with its noun, adding "s" for the plural: `1 key`, `1,234 keys`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Formats a number with thousands separators: `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_durations_and_counts_are_formatted() {
        for (size, output) in
            [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (1 << 20, "1.0 MiB"), (u64::MAX, "16384.0 PiB")]
        {
            assert_eq!(bytes(size), output);
        }
        for (us, output) in [
            (7, "7 us"),
            (1_200, "1.2 ms"),
            (3_400_000, "3.4 s"),
            (125_000_000, "2 m 05 s"),
            (12_000_000_000, "3 h 20 m"),
            (446_400_000_000, "5 d 4 h"),
        ] {
            assert_eq!(duration(Duration::from_micros(us)), output);
        }
        assert_eq!((counted(1, "key"), counted(1_234, "key")), ("1 key".into(), "1,234 keys".into()));
        assert_eq!((count(7), count(1_234), count(1_234_567)), ("7".into(), "1,234".into(), "1,234,567".into()));
    }

    #[test]
    fn binary_data_is_escaped() {
        assert_eq!(text("naïve".as_bytes()), "naïve");
        assert_eq!(text(b"\x1b[31m"), "\\u{1b}[31m");
        assert_eq!(text(b"\xff\"a"), "\"\\xff\\\"a\"");
    }
}
