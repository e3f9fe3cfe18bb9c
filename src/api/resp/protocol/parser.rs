//! Parses multibulk and inline commands from a byte buffer, with Redis's error texts. The module does no I/O.
//!
//! Arguments are slices of the buffer, not copies. The parser keeps its position in an incomplete command, so no byte
//! is scanned twice. An oversized argument is discarded as it arrives, so that the command can be rejected without
//! closing the connection.

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

/// Maximum length of an inline command or of a length line, as in Redis.
const INLINE_MAX: usize = 64 * 1024;
/// Maximum number of arguments of one command. Redis allows 2^31, which would exhaust memory.
const ARGUMENTS_MAX: i64 = 1024 * 1024;
/// Maximum total size of a command's arguments before authentication. Redis allows this size per argument.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 * 1024;
/// An announced length above this is a protocol error and not merely an oversized value (Redis's `proto-max-bulk-len`).
const BULK_MAX: i64 = 512 * 1024 * 1024;
/// An argument above this size exceeds one socket read, so the connection's buffer had to grow for it.
const LARGE_BYTES: usize = 64 * 1024;

/// Malformed input. The connection must be closed because the start of the next command is unknown. The texts match
/// Redis.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ProtocolError {
    #[error("ERR Protocol error: too big inline request")]
    InlineTooBig,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    #[error("ERR Protocol error: too big mbulk count string")]
    CountTooBig,
    #[error("ERR Protocol error: invalid multibulk length")]
    InvalidCount,
    #[error("ERR Protocol error: unauthenticated multibulk length")]
    UnauthenticatedCount,
    #[error("ERR Protocol error: too big bulk count string")]
    LengthTooBig,
    #[error("ERR Protocol error: expected '$', got '{}'", printable(*.got))]
    NoDollar { got: u8 },
    #[error("ERR Protocol error: invalid bulk length")]
    InvalidLength,
    #[error("ERR Protocol error: unauthenticated bulk length")]
    UnauthenticatedLength,
    /// An HTTP request. A web page can make a browser send one to any port, with commands in the body. Redis also
    /// disconnects.
    #[error("ERR Protocol error: HTTP request sent to the RESP port")]
    Http,
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() { char::from(byte) } else { ' ' }
}

/// A parsed command. It has at least one argument, the command name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    pub arguments: Vec<Bytes>,
    /// Set if an argument was discarded because of its size. That argument is empty in `arguments`.
    pub oversize: Option<Oversize>,
}

impl Command {
    /// Returns true if this is the placeholder for a command dropped by `Parser::discard`. It has no arguments.
    pub(in crate::api::resp) fn is_discarded(&self) -> bool {
        self.arguments.is_empty()
    }

    /// Returns the approximate memory used by the arguments, in bytes.
    pub fn weight(&self) -> usize {
        self.arguments.iter().map(|argument| size_of::<Bytes>() + argument.len()).sum()
    }
}

/// The first size limit that a command exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Oversize {
    /// The argument at index `at` had `size` bytes.
    Argument { at: usize, size: u64 },
    /// The total size of the arguments exceeds `limit` bytes.
    Command { limit: u64 },
}

/// Size limits above which the parser discards arguments.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of one argument in bytes.
    pub argument_bytes_max: usize,
    /// Maximum total size of one command's arguments in bytes.
    pub command_bytes_max: usize,
}

/// Parser state for a command that has not arrived completely.
#[derive(Debug, Default)]
struct Partial {
    arguments: Vec<Bytes>,
    /// Number of arguments still to be parsed; 0 between commands.
    left: usize,
    /// Announced length of the current argument.
    length: Option<usize>,
    /// Bytes of the current argument, including its line ending, that remain to be discarded.
    skip: Option<usize>,
    bytes: usize,
    oversize: Option<Oversize>,
    /// Memory used by `arguments`.
    held_bytes: usize,
    /// True if all arguments are being skipped (see `Parser::discard`).
    is_discarded: bool,
}

/// A resumable parser for one connection.
#[derive(Debug)]
pub struct Parser {
    limits: Limits,
    partial: Partial,
    /// Number of bytes at the start of the buffer already searched for a line ending.
    searched: usize,
    /// True if a large argument was split off the buffer's current allocation.
    took_large: bool,
}

impl Parser {
    pub fn new(limits: Limits) -> Self {
        Self { limits, partial: Partial::default(), searched: 0, took_large: false }
    }

    /// Returns how many bytes of the current argument are missing, or 0 if unknown. `buffered` is the length of the
    /// input buffer.
    pub fn wanted(&self, buffered: usize) -> usize {
        match (self.partial.length, self.partial.skip) {
            (Some(length), None) => (length + 2).saturating_sub(buffered),
            _ => 0,
        }
    }

    /// Returns true unless a multibulk command is partly parsed.
    pub fn is_between_commands(&self) -> bool {
        self.partial.left == 0
    }

    /// Returns the memory used by the parsed arguments of the incomplete command.
    pub(in crate::api::resp) fn held_bytes(&self) -> usize {
        self.partial.held_bytes
    }

    pub(in crate::api::resp) fn is_discarding(&self) -> bool {
        self.partial.is_discarded
    }

    /// Frees the incomplete multibulk command, if any, and skips the rest of it as it arrives. [`Parser::next`] then
    /// returns a placeholder, so that the client still gets one reply per command.
    pub(in crate::api::resp) fn discard(&mut self, buffer: &mut BytesMut) {
        if self.is_between_commands() || self.is_discarding() {
            return;
        }
        let partial = &mut self.partial;
        (partial.is_discarded, partial.arguments, partial.held_bytes) = (true, Vec::new(), 0);
        if let (Some(length), None) = (partial.length, partial.skip) {
            let buffered = buffer.len().min(length + 2);
            buffer.advance(buffered);
            partial.skip = Some(length + 2 - buffered);
        }
        // Copy the remainder, which would otherwise keep the large allocation alive.
        *buffer = BytesMut::from(&buffer[..]);
    }

    /// Removes the next complete command from `buffer`, or returns `None` if more input is needed.
    ///
    /// If `authenticated` is false, a command is limited to 10 arguments and 16 KiB, so that unauthenticated clients
    /// cannot exhaust memory. After an error the connection must be closed.
    pub fn next(&mut self, buffer: &mut BytesMut, authenticated: bool) -> Result<Option<Command>, ProtocolError> {
        let command = self.parse_command(buffer, authenticated)?;
        if command.is_none() && !authenticated && buffer.len() > UNAUTHENTICATED_BYTES_MAX + 2 {
            return Err(ProtocolError::UnauthenticatedLength);
        }
        if command.is_none() && std::mem::take(&mut self.took_large) {
            // Even an empty remainder would keep the large allocation alive while the connection is idle.
            *buffer = BytesMut::from(&buffer[..]);
        }
        Ok(command)
    }

    fn parse_command(&mut self, buffer: &mut BytesMut, authenticated: bool) -> Result<Option<Command>, ProtocolError> {
        loop {
            if self.partial.left > 0 {
                if !self.arguments(buffer, authenticated)? {
                    return Ok(None);
                }
                let partial = std::mem::take(&mut self.partial);
                return Ok(Some(Command { arguments: partial.arguments, oversize: partial.oversize }));
            }
            match buffer.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(line) = self.line(buffer, ProtocolError::CountTooBig)? else { return Ok(None) };
                    let count = integer(&line[1..]).filter(|count| *count <= ARGUMENTS_MAX);
                    let count = count.ok_or(ProtocolError::InvalidCount)?;
                    if count > 10 && !authenticated {
                        return Err(ProtocolError::UnauthenticatedCount);
                    }
                    // An empty command is ignored, as in Redis.
                    if count > 0 {
                        self.partial.left = count as usize;
                        self.partial.arguments.reserve(self.partial.left.min(64));
                    }
                }
                Some(_) => match self.inline(buffer)? {
                    None => return Ok(None),
                    Some(arguments) if arguments.is_empty() => {}
                    Some(arguments) => return Ok(Some(Command { arguments, oversize: None })),
                },
            }
        }
    }

    /// Continues parsing the arguments of the current command. Returns true when all have arrived.
    fn arguments(&mut self, buffer: &mut BytesMut, authenticated: bool) -> Result<bool, ProtocolError> {
        while self.partial.left > 0 {
            if let Some(skip) = self.partial.skip {
                let now = skip.min(buffer.len());
                buffer.advance(now);
                if now < skip {
                    self.partial.skip = Some(skip - now);
                    return Ok(false);
                }
                self.partial.skip = None;
                self.take(Bytes::new());
                continue;
            }
            let length = match self.partial.length {
                Some(length) => length,
                None => {
                    match buffer.first() {
                        None => return Ok(false),
                        Some(b'$') => {}
                        Some(&got) => return Err(ProtocolError::NoDollar { got }),
                    }
                    let Some(line) = self.line(buffer, ProtocolError::LengthTooBig)? else { return Ok(false) };
                    let length = integer(&line[1..]).filter(|length| (0..=BULK_MAX).contains(length));
                    let length = length.ok_or(ProtocolError::InvalidLength)? as usize;
                    self.partial.length = Some(length);
                    self.partial.bytes = self.partial.bytes.saturating_add(length);
                    if self.partial.bytes > UNAUTHENTICATED_BYTES_MAX && !authenticated {
                        return Err(ProtocolError::UnauthenticatedLength);
                    }
                    let at = self.partial.arguments.len();
                    let over = if length > self.limits.argument_bytes_max {
                        Some(Oversize::Argument { at, size: length as u64 })
                    } else if self.partial.bytes > self.limits.command_bytes_max {
                        Some(Oversize::Command { limit: self.limits.command_bytes_max as u64 })
                    } else {
                        None
                    };
                    if over.is_some() || self.partial.is_discarded {
                        self.partial.oversize = self.partial.oversize.or(over);
                        self.partial.skip = Some(length + 2);
                        continue;
                    }
                    length
                }
            };
            if buffer.len() < length + 2 {
                return Ok(false);
            }
            // Like Redis, skip the two bytes after an argument without checking that they are CRLF.
            let argument = buffer.split_to(length).freeze();
            buffer.advance(2);
            self.take(argument);
        }
        Ok(true)
    }

    fn take(&mut self, argument: Bytes) {
        self.took_large |= argument.len() > LARGE_BYTES;
        if !self.partial.is_discarded {
            self.partial.held_bytes += size_of::<Bytes>() + argument.len();
            self.partial.arguments.push(argument);
        }
        self.partial.left -= 1;
        self.partial.length = None;
    }

    /// Removes the first line from the buffer and returns it without its `\r\n`, or `None` if it is incomplete.
    fn line(&mut self, buffer: &mut BytesMut, too_big: ProtocolError) -> Result<Option<BytesMut>, ProtocolError> {
        let end = buffer[self.searched..].iter().position(|byte| *byte == b'\r').map(|at| at + self.searched);
        match end {
            Some(end) if end + 1 < buffer.len() => {
                self.searched = 0;
                let line = buffer.split_to(end);
                buffer.advance(2);
                Ok(Some(line))
            }
            _ if buffer.len() > INLINE_MAX => Err(too_big),
            Some(end) => {
                self.searched = end;
                Ok(None)
            }
            None => {
                self.searched = buffer.len();
                Ok(None)
            }
        }
    }

    /// Removes an inline command from the buffer and returns its words, or `None` if the line is incomplete.
    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let end = buffer[self.searched..].iter().position(|byte| *byte == b'\n').map(|at| at + self.searched);
        let Some(end) = end else {
            if buffer.len() > INLINE_MAX {
                return Err(ProtocolError::InlineTooBig);
            }
            self.searched = buffer.len();
            return Ok(None);
        };
        self.searched = 0;
        if end > INLINE_MAX {
            return Err(ProtocolError::InlineTooBig);
        }
        let line = buffer.split_to(end);
        buffer.advance(1);
        let words = words(line.strip_suffix(b"\r").unwrap_or(&line)).ok_or(ProtocolError::UnbalancedQuotes)?;
        let is_http = |word: &Bytes| word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:");
        if words.first().is_some_and(is_http) { Err(ProtocolError::Http) } else { Ok(Some(words)) }
    }
}

/// Parses a length as Redis does: a 64-bit decimal without a plus sign, spaces or leading zeros.
fn integer(digits: &[u8]) -> Option<i64> {
    let unsigned = digits.strip_prefix(b"-").unwrap_or(digits);
    let canonical = match unsigned {
        [b'0'] => digits.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if !canonical {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Splits a line into words like Redis's `sdssplitargs`. Double quotes support the escapes `\xHH \n \r \t \b \a \\ \"`,
/// single quotes only `\'`. Returns `None` if a quote is not closed or does not end its word.
fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut at = 0;
    loop {
        while line.get(at).is_some_and(|byte| is_space(*byte)) {
            at += 1;
        }
        if at >= line.len() {
            return Some(words);
        }
        let mut word = Vec::new();
        while let Some(&byte) = line.get(at) {
            match byte {
                b'"' | b'\'' => {
                    at = quoted(line, at, &mut word)?;
                    if line.get(at).is_some_and(|byte| !is_space(*byte)) {
                        return None;
                    }
                    break;
                }
                byte if is_space(byte) => break,
                byte => {
                    word.push(byte);
                    at += 1;
                }
            }
        }
        words.push(Bytes::from(word));
    }
}

/// Appends the quoted text that opens at `at` to `word` and returns the index after the closing quote.
fn quoted(line: &[u8], mut at: usize, word: &mut Vec<u8>) -> Option<usize> {
    let quote = line[at];
    at += 1;
    loop {
        let byte = *line.get(at)?;
        if byte == quote {
            return Some(at + 1);
        }
        if byte != b'\\' {
            word.push(byte);
            at += 1;
            continue;
        }
        if quote == b'\'' {
            let escaped = line.get(at + 1) == Some(&b'\'');
            word.push(if escaped { b'\'' } else { b'\\' });
            at += if escaped { 2 } else { 1 };
            continue;
        }
        if let Some([b'x', high, low]) = line.get(at + 1..at + 4)
            && let (Some(high), Some(low)) = (char::from(*high).to_digit(16), char::from(*low).to_digit(16))
        {
            word.push((high * 16 + low) as u8);
            at += 4;
            continue;
        }
        word.push(match *line.get(at + 1)? {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'b' => 0x08,
            b'a' => 0x07,
            other => other,
        });
        at += 2;
    }
}

fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b || byte == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { argument_bytes_max: 100, command_bytes_max: 250 };

    /// Feeds `bytes` to a parser in chunks of `step` and returns the commands and the error, if any.
    fn parse(bytes: &[u8], step: usize) -> (Vec<Vec<String>>, Option<ProtocolError>) {
        let mut parser = Parser::new(LIMITS);
        let mut buffer = BytesMut::new();
        let mut found = Vec::new();
        for piece in bytes.chunks(step) {
            buffer.extend_from_slice(piece);
            loop {
                match parser.next(&mut buffer, true) {
                    Ok(Some(command)) => found.push(
                        command.arguments.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect(),
                    ),
                    Ok(None) => break,
                    Err(error) => return (found, Some(error)),
                }
            }
        }
        (found, None)
    }

    #[test]
    fn commands_come_out_the_same_however_the_bytes_arrive() {
        let bytes =
            b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n*0\r\n*-1\r\n\r\nset x \"a\\x41\\n\"\n*1\r\n$3\r\nfooXXPING\r\n";
        let unsplit = parse(bytes, bytes.len());
        let expected: Vec<Vec<String>> =
            [vec!["GET", "a"], vec!["PING"], vec!["set", "x", "aA\n"], vec!["foo"], vec!["PING"]]
                .into_iter()
                .map(|words| words.into_iter().map(String::from).collect())
                .collect();
        assert_eq!(unsplit, (expected, None));
        for step in 1..bytes.len() {
            assert_eq!(parse(bytes, step), unsplit, "in steps of {step}");
        }
    }

    #[test]
    fn malformed_input_gets_the_redis_error_text() {
        for (bytes, text) in [
            (&b"*1\r\nx5\r\n"[..], "expected '$', got 'x'"),
            (b"*1\r\n\r\n", "expected '$', got ' '"),
            (b"*1\r\n$-5\r\n", "invalid bulk length"),
            (b"*1\r\n$\r\n", "invalid bulk length"),
            (b"*1\r\n$+4\r\n", "invalid bulk length"),
            (b"*1\r\n$536870913\r\n", "invalid bulk length"),
            (b"*abc\r\n", "invalid multibulk length"),
            (b"*\r\n", "invalid multibulk length"),
            (b"*2147483648\r\n", "invalid multibulk length"),
            (b"*1\n$4\r\n", "invalid multibulk length"),
            (b"set a \"b\r\n", "unbalanced quotes in request"),
            (b"set a \"b\"d\r\n", "unbalanced quotes in request"),
            (b"set a 'b\r\n", "unbalanced quotes in request"),
            (b"POST / HTTP/1.1\r\nfoo: bar\r\n\r\nset a b\r\n", "HTTP request sent to the RESP port"),
            (b"get / HTTP/1.1\r\nHost: a\r\n\r\nset a b\r\n", "HTTP request sent to the RESP port"),
            (&[b'a'; 70_000], "too big inline request"),
            (&[b'*'; 70_000], "too big mbulk count string"),
        ] {
            let error = parse(bytes, 7).1.expect(text);
            assert_eq!(error.to_string(), format!("ERR Protocol error: {text}"));
        }
        let mut long = b"*1\r\n$".to_vec();
        long.extend([b'1'; 70_000]);
        assert_eq!(parse(&long, 1_000).1, Some(ProtocolError::LengthTooBig));
    }

    #[test]
    fn an_oversized_argument_is_skipped_and_the_next_command_is_parsed() {
        let mut bytes = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5000\r\n".to_vec();
        bytes.extend([b'v'; 5000]);
        bytes.extend(b"\r\n*1\r\n$4\r\nPING\r\n");
        for step in [1, 3, 1000, 10_000] {
            let mut parser = Parser::new(LIMITS);
            let mut buffer = BytesMut::new();
            let mut found = Vec::new();
            for piece in bytes.chunks(step) {
                buffer.extend_from_slice(piece);
                while let Some(command) = parser.next(&mut buffer, true).expect("well-formed") {
                    found.push(command);
                }
                assert!(buffer.len() < 10_000 && (step > 10 || buffer.len() < 20), "discarded bytes are not buffered");
            }
            assert_eq!(found.len(), 2);
            assert_eq!(found[0].oversize, Some(Oversize::Argument { at: 2, size: 5000 }));
            assert_eq!(found[1].arguments, vec![Bytes::from_static(b"PING")]);
            assert_eq!(found[1].oversize, None);
        }
    }

    #[test]
    fn the_buffer_releases_the_allocation_of_a_large_argument() {
        let limits = Limits { argument_bytes_max: 2 * LARGE_BYTES, command_bytes_max: 2 * LARGE_BYTES };
        let mut parser = Parser::new(limits);
        let mut buffer = BytesMut::with_capacity(4 * LARGE_BYTES);
        buffer.extend_from_slice(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", LARGE_BYTES + 1).as_bytes());
        buffer.extend_from_slice(&[b'v'; LARGE_BYTES + 1]);
        buffer.extend_from_slice(b"\r\nPING\r");
        let mut command = parser.next(&mut buffer, true).expect("well-formed").expect("complete");
        let value = command.arguments.pop().expect("two arguments");
        drop(command);
        assert_eq!(parser.next(&mut buffer, true), Ok(None));
        assert!(value.is_unique(), "the buffer no longer shares the allocation");
        assert_eq!(value.len(), LARGE_BYTES + 1);
        buffer.extend_from_slice(b"\n");
        let command = parser.next(&mut buffer, true).expect("well-formed").expect("complete");
        assert_eq!(command.arguments, vec![Bytes::from_static(b"PING")]);
    }

    #[test]
    fn a_command_discarded_at_any_byte_leaves_the_next_one_intact() {
        let first = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$10\r\n0123456789\r\n";
        for split in 4..first.len() {
            let mut parser = Parser::new(LIMITS);
            let mut buffer = BytesMut::from(&first[..split]);
            assert_eq!(parser.next(&mut buffer, true), Ok(None));
            parser.discard(&mut buffer);
            assert_eq!(parser.held_bytes(), 0);
            buffer.extend_from_slice(&[&first[split..], b"PING\r\n"].concat());
            let mut next = || parser.next(&mut buffer, true).expect("well-formed").expect("complete");
            assert!(next().is_discarded(), "split at {split}");
            assert_eq!(next().arguments, [Bytes::from_static(b"PING")], "split at {split}");
        }
    }

    #[test]
    fn unauthenticated_commands_have_small_limits() {
        let mut parser = Parser::new(LIMITS);
        let error = parser.next(&mut BytesMut::from(&b"*11\r\n"[..]), false);
        assert_eq!(error, Err(ProtocolError::UnauthenticatedCount));
        let half = [&b"$9000\r\n"[..], &[b'a'; 9_000], b"\r\n"].concat();
        for bytes in [b"*2\r\n$16385\r\n".to_vec(), [&b"*2\r\n"[..], &half, &half].concat(), vec![b'a'; 17_000]] {
            let error = Parser::new(LIMITS).next(&mut BytesMut::from(&bytes[..]), false);
            assert_eq!(error, Err(ProtocolError::UnauthenticatedLength));
        }
    }

    proptest::proptest! {
        #[test]
        fn hostile_bytes_never_panic(bytes: Vec<u8>, step in 1_usize..20) {
            let _ = parse(&bytes, step);
        }

        #[test]
        fn near_misses_never_panic(bytes in "[*$0-9a-z\r\n\"'\\\\ -]{0,80}", step in 1_usize..20) {
            let _ = parse(bytes.as_bytes(), step);
        }
    }
}
