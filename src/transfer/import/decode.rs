//! Converts a record file, however it was saved, into UTF-8 text with one record per line.
//!
//! ```text
//!  bytes -> gunzip -> UTF-16 to UTF-8 -> strip the byte order mark -> split JSON arrays and indented JSON into lines
//! ```
//!
//! Each stage is chosen from the first bytes of its input, never from the file name, so pipes work like files. All
//! stages stream, and at most one record is held in memory.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Write};

use flate2::bufread::MultiGzDecoder;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::admin::format;
use crate::records::record::Record;

const BUFFER_BYTES: usize = 64 << 10;
/// The number of bytes at the start of an input file that are examined to tell NDJSON from other JSON, or to look for a
/// record's field names.
const PEEK_BYTES_MAX: usize = 64 << 10;
/// The most bytes that [`Decoder::starts_with_record`] reads; a file with a larger first record is not recognised.
const SNIFF_BYTES_MAX: u64 = 32 << 20;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The magic numbers and names of the compression formats that import rejects. gzip here means gzip inside gzip.
const UNSUPPORTED: [(&[u8], &str); 6] = [
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zX", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"PK\x03\x04", "zip"),
    (GZIP_MAGIC, "gzip more than once"),
];
pub(super) const BYTE_ORDER_MARK: &str = "\u{feff}";
pub(super) const GZIP_TRUNCATED: &str = "the gzip data is truncated";

type Input = Box<dyn BufRead + Send>;

/// How the records of a file are separated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Framing {
    /// NDJSON: one record per line. An invalid line does not affect the others.
    Lines,
    /// JSON arrays of records, or records indented over several lines. A syntax error makes the rest unreadable.
    Json,
}

/// A record file whose compression, encoding and framing have been detected.
pub(super) struct Decoder {
    text: Input,
    pub framing: Framing,
    /// True for uncompressed UTF-8 NDJSON, which cannot fail to decode.
    pub is_plain: bool,
}

impl Decoder {
    /// Reads the start of `input` to detect its format. Fails for unsupported compression and for UTF-32.
    pub(super) fn new(input: impl Read + Send + 'static) -> io::Result<Self> {
        let has_magic = |head: &[u8]| head.len() >= 4;
        let (head, mut input) = peek(buffered(input), has_magic)?;
        let is_gzip = head.starts_with(GZIP_MAGIC);
        if is_gzip {
            input = buffered(Gunzip(MultiGzDecoder::new(input)));
        }

        let (head, mut input) = peek(input, has_magic)?;
        if let Some((_, name)) = UNSUPPORTED.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(invalid(format!(
                "the data is compressed with {name}, which import cannot read: decompress it first"
            )));
        }
        // JSON starts with an ASCII character, so zero bytes reveal the encoding even without a byte order mark.
        let utf16: Option<fn([u8; 2]) -> u16> = match head[..] {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] | [1..=0xff, 0, 0, 0, ..] | [0, 0, 0, 1..=0xff, ..] => {
                return Err(invalid("the text is encoded as UTF-32: save it as UTF-8"));
            }
            [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Some(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        if let Some(code_unit) = utf16 {
            input = buffered(Utf16 { input, code_unit, undecoded: Vec::new(), decoded: VecDeque::new() });
        }

        let (head, mut input) = peek(input, has_magic)?;
        if head.starts_with(BYTE_ORDER_MARK.as_bytes()) {
            input.read_exact(&mut [0; BYTE_ORDER_MARK.len()])?;
        }

        let (head, text) = peek(input, |head| framing(head).is_some())?;
        let framing = framing(&head).unwrap_or(Framing::Lines);
        Ok(Self { text, framing, is_plain: !is_gzip && utf16.is_none() && framing == Framing::Lines })
    }

    /// Returns true if the first JSON value, or the first element of a leading array, is a valid record.
    pub(super) fn starts_with_record(self) -> bool {
        let mut text = BufReader::new(self.text.take(SNIFF_BYTES_MAX));
        let mut tokens = text.by_ref().bytes().map_while(Result::ok).filter(|byte| !byte.is_ascii_whitespace());
        let first = tokens.next().and_then(|byte| if byte == b'[' { tokens.next() } else { Some(byte) });
        if first != Some(b'{') {
            return false;
        }
        let mut json = serde_json::Deserializer::from_reader(b"{".as_slice().chain(text));
        Value::deserialize(&mut json).is_ok_and(|value| Record::parse(&value.to_string()).is_ok())
    }

    /// Returns true if the start of the text contains the quoted field names of a record, valid or not.
    pub(super) fn mentions_record_fields(self) -> bool {
        let mut head = Vec::new();
        // After a read error, the text up to that point is still worth checking.
        let _ = self.text.take(PEEK_BYTES_MAX as u64).read_to_end(&mut head);
        let head = String::from_utf8_lossy(&head);
        let mentions = |field: &str| head.contains(&format!("\"{field}\":"));
        mentions("key")
            && ["string", "counter", "set", "hash", "list", "stream", "zset", "siblings", "flag"]
                .into_iter()
                .any(mentions)
    }

    /// Writes the records to `out`, one per line. NDJSON is copied unchanged. With [`Framing::Json`], a record larger
    /// than `record_bytes_max` is an error.
    pub(super) fn copy_lines(mut self, out: &mut impl Write, record_bytes_max: u64) -> io::Result<()> {
        if self.framing == Framing::Lines {
            return io::copy(&mut self.text, out).map(drop);
        }
        let record_bytes = Cell::new(0);
        let text = RecordLimit { text: self.text, record_bytes: &record_bytes, record_bytes_max };
        let mut json = serde_json::Deserializer::from_reader(BufReader::new(text));
        loop {
            // `end` skips whitespace and fails if another value follows.
            let result = match json.end() {
                Ok(()) => return Ok(()),
                Err(error) if error.is_io() => Err(error),
                Err(_) => json.deserialize_any(LineWriter { out: &mut *out, record_bytes: &record_bytes }),
            };
            match result {
                Ok(()) => {}
                Err(error) if error.is_io() => return Err(error.into()),
                Err(error) => return Err(invalid(format!("invalid JSON array or indented JSON: {error}"))),
            }
        }
    }
}

/// Decides from the first two tokens of `head`, the start of the text, whether the text is NDJSON or other JSON; `None`
/// if `head` is too short. A malformed start counts as NDJSON, so that one bad first line does not prevent the
/// remaining lines from being imported.
fn framing(head: &[u8]) -> Option<Framing> {
    let (first, rest) = head.trim_ascii_start().split_first()?;
    if !matches!(first, b'[' | b'{') {
        return Some(Framing::Lines);
    }
    let gap = rest.iter().position(|byte| !byte.is_ascii_whitespace())?;
    let is_multiline = rest[..gap].contains(&b'\n');
    Some(match (first, rest[gap], is_multiline) {
        (b'[', b'{' | b']', _) | (b'[', _, true) | (b'{', b'"', true) => Framing::Json,
        _ => Framing::Lines,
    })
}

fn buffered(input: impl Read + Send + 'static) -> Input {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, input))
}

/// Reads until `is_enough` accepts the bytes so far. Returns those bytes, and an input that starts with them again.
fn peek(mut input: Input, is_enough: impl Fn(&[u8]) -> bool) -> io::Result<(Vec<u8>, Input)> {
    let mut head = Vec::new();
    while !is_enough(&head) && head.len() < PEEK_BYTES_MAX {
        let bytes = input.fill_buf()?;
        let length = bytes.len();
        if length == 0 {
            // Do not read again: a terminal would wait for a second end of input.
            return Ok((head.clone(), Box::new(Cursor::new(head))));
        }
        head.extend_from_slice(bytes);
        input.consume(length);
    }
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message.into())
}

/// A gzip reader whose errors say whether the data is truncated or corrupt.
struct Gunzip(MultiGzDecoder<Input>);

impl Read for Gunzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => invalid(GZIP_TRUNCATED),
            ErrorKind::InvalidInput | ErrorKind::InvalidData => invalid(format!("the gzip data is corrupt ({error})")),
            _ => error,
        })
    }
}

/// Transcodes UTF-16 to UTF-8. Invalid input is an error, because a replacement character would change the data.
struct Utf16 {
    input: Input,
    code_unit: fn([u8; 2]) -> u16,
    /// The bytes of an incomplete character at the end of the previous read.
    undecoded: Vec<u8>,
    decoded: VecDeque<u8>,
}

impl Read for Utf16 {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.is_empty() {
            let bytes = self.input.fill_buf()?;
            let length = bytes.len();
            match (length, self.undecoded.len()) {
                (0, 0) => return Ok(0),
                (0, _) => return Err(invalid("the UTF-16 text ends in the middle of a character")),
                _ => self.undecoded.extend_from_slice(bytes),
            }
            self.input.consume(length);
            let pairs = self.undecoded.as_chunks().0.iter();
            let mut units: Vec<u16> = pairs.map(|pair| (self.code_unit)(*pair)).collect();
            // A high surrogate waits for its second half.
            units.pop_if(|unit| (0xd800..0xdc00).contains(unit));
            self.undecoded.drain(..units.len() * 2);
            let text = String::from_utf16(&units).map_err(|_| invalid("the UTF-16 text has an unpaired surrogate"))?;
            self.decoded = text.into_bytes().into();
        }
        self.decoded.read(buffer)
    }
}

/// Fails once more than `record_bytes_max` bytes have been read since [`LineWriter`] last reset `record_bytes`.
struct RecordLimit<'a> {
    text: Input,
    record_bytes: &'a Cell<u64>,
    record_bytes_max: u64,
}

impl Read for RecordLimit<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.record_bytes.get() > self.record_bytes_max {
            return Err(invalid(format!("a record is larger than {}", format::bytes(self.record_bytes_max))));
        }
        let length = self.text.read(buffer)?;
        self.record_bytes.set(self.record_bytes.get() + length as u64);
        Ok(length)
    }
}

/// Writes a top-level JSON object, or each element of a top-level array, as one compact line. The line does not depend
/// on the original indentation, so reformatting a file does not change its items' IDs in the journal.
struct LineWriter<'a, W> {
    out: &'a mut W,
    record_bytes: &'a Cell<u64>,
}

impl<W: Write> LineWriter<'_, W> {
    fn write<E: de::Error>(&mut self, record: &Value) -> Result<(), E> {
        self.record_bytes.set(0);
        self.out.write_all(format!("{record}\n").as_bytes()).map_err(E::custom)
    }
}

impl<'de, W: Write> Visitor<'de> for LineWriter<'_, W> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a record or an array of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut array: A) -> Result<(), A::Error> {
        while let Some(record) = array.next_element::<Value>()? {
            self.write::<A::Error>(&record)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, object: A) -> Result<(), A::Error> {
        self.write(&Value::deserialize(MapAccessDeserializer::new(object))?)
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const FIRST: &str = r#"{"key":"é🌊","string":"a]},\"b"}"#;
    const SECOND: &str = r#"{"counter":5,"key":"n"}"#;

    /// Delivers one byte per read, like a slow pipe.
    struct Trickle(Cursor<Vec<u8>>);

    impl Read for Trickle {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            (&mut self.0).take(1).read(buffer)
        }
    }

    fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(bytes.as_ref()).unwrap();
        encoder.finish().unwrap()
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn decode_from(input: impl Read + Send + 'static) -> Result<String, String> {
        let mut out = Vec::new();
        let copied = Decoder::new(input).and_then(|decoder| decoder.copy_lines(&mut out, 100_000));
        copied.map(|()| String::from_utf8(out).unwrap()).map_err(|error| error.to_string())
    }

    fn decode(bytes: impl Into<Vec<u8>>) -> Result<String, String> {
        decode_from(Cursor::new(bytes.into()))
    }

    #[test]
    fn every_framing_encoding_and_compression_gives_the_same_lines() {
        let lines = format!("{FIRST}\n{SECOND}\n");
        for text in [
            lines.clone(),
            format!("[{FIRST},{SECOND}]"),
            format!("\r\n[\r\n  {FIRST},\r\n  {SECOND}\r\n]\r\n\r\n"),
            format!("[]\n[{FIRST}]\n[{SECOND}]\n"),
            format!("{{\n  {}\n{{\n  \"key\": \"n\",\n  \"counter\": 5\n}}\n", &FIRST[1..]),
        ] {
            for text in [format!("{BYTE_ORDER_MARK}{text}"), text] {
                for bytes in [text.clone().into_bytes(), utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes)]
                {
                    let two_members = [gzip(&bytes[..9]), gzip(&bytes[9..])].concat();
                    for bytes in [gzip(&bytes), two_members, bytes] {
                        assert_eq!(decode(bytes.clone()).as_ref(), Ok(&lines), "{text}");
                        assert_eq!(decode_from(Trickle(Cursor::new(bytes.clone()))).as_ref(), Ok(&lines), "{text}");
                        assert_eq!(
                            Decoder::new(Cursor::new(bytes)).unwrap().starts_with_record(),
                            !text.contains("[]")
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn ndjson_is_copied_unchanged_even_with_a_bad_first_line() {
        for first in ["", "\r", "rubbish", "[1]", "{", "{}", "{\"key\":"] {
            let text = format!("{first}\n{SECOND}\r\n\n");
            assert_eq!(decode(text.clone()), Ok(text));
        }
        assert_eq!(decode(""), Ok(String::new()));
    }

    #[test]
    fn gzip_truncated_at_any_byte_is_reported() {
        for text in [format!("{FIRST}\n{SECOND}\n"), format!("[{FIRST},{SECOND}]")] {
            let complete = gzip(text);
            for length in GZIP_MAGIC.len()..complete.len() {
                assert_eq!(decode(&complete[..length]), Err(GZIP_TRUNCATED.to_owned()), "{length}");
            }
        }
    }

    #[test]
    fn unreadable_input_is_reported_with_its_cause() {
        let mut bad_checksum = gzip(FIRST);
        let at = bad_checksum.len() - 8;
        bad_checksum[at] ^= 1;
        let wide = utf16(FIRST, u16::to_le_bytes);
        for (bytes, expected) in [
            (bad_checksum, "gzip data is corrupt"),
            (gzip(gzip(FIRST)), "gzip more than once"),
            (b"\x28\xb5\x2f\xfd....".to_vec(), "compressed with zstd"),
            (FIRST.chars().flat_map(|letter| u32::from(letter).to_le_bytes()).collect(), "UTF-32"),
            (wide[..wide.len() - 1].to_vec(), "middle of a character"),
            ([&wide[..], &[0x00, 0xdc][..]].concat(), "unpaired surrogate"),
            (format!("[{FIRST},\n{SECOND}").into_bytes(), "JSON array or indented JSON: EOF while parsing a list"),
            (format!("[{FIRST},\n{SECOND},]").into_bytes(), "trailing comma at line 2"),
            (format!("[{FIRST}] 7").into_bytes(), "expected a record or an array of records"),
            (format!("[{{\"key\":\"{}\"}}]", "k".repeat(200_000)).into_bytes(), "a record is larger than"),
        ] {
            let error = decode(bytes).expect_err(expected);
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }

    #[test]
    fn size_limit_applies_to_each_record_and_not_to_the_array() {
        let array = format!("[{}]", vec![SECOND; 10_000].join(","));
        assert_eq!(decode(array).unwrap().lines().count(), 10_000);
    }

    #[test]
    fn other_json_is_not_mistaken_for_records() {
        for text in
            ["", "text", "[]", "[1,2]", r#"{"key":"a"}"#, r#"{"key":"a","hash":"9f86"}"#, r#"[{"key":"a","value":1}]"#]
        {
            assert!(!Decoder::new(text.as_bytes()).unwrap().starts_with_record(), "{text}");
        }
    }
}
