//! A minimal RESP connection that sends buffered commands in one write and decodes replies in place.

use std::io;

use bytes::BytesMut;
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;
use tokio_rustls::TlsConnector;

use super::transport::Transport;

/// Longer replies are treated as a protocol error.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The environment variable with the password, as for `redis-cli`. It is not a flag because reports include the command
/// line.
const PASSWORD: &str = "REDISCLI_AUTH";

/// The first bytes of a TLS alert, with which a TLS server answers a plain command.
const TLS_ALERT: &[u8] = &[0x15, 0x03];

/// The settings with which a connection reaches a server and logs in.
#[derive(Clone, Default)]
pub(crate) struct Login {
    /// `None` for the default user.
    pub user: Option<String>,
    /// `None` for plain TCP.
    pub tls: Option<TlsConnector>,
}

/// A RESP connection. Discard it after an error, because replies may no longer match their commands.
pub struct Wire {
    stream: Transport,
    out: Vec<u8>,
    input: BytesMut,
    /// Number of bytes at the start of `input` that belong to replies already returned.
    taken: usize,
}

impl Wire {
    pub async fn open(address: &str) -> io::Result<Self> {
        Self::open_as(address, &Login::default()).await
    }

    /// Like [`Self::open`], but with the user and the TLS settings of `login`.
    pub(crate) async fn open_as(address: &str, login: &Login) -> io::Result<Self> {
        let password = std::env::var(PASSWORD).ok();
        let tls = login.tls.as_ref();
        let Some(user) = &login.user else { return Self::open_with(address, tls, password.as_deref()).await };
        let mut wire = Self::open_with(address, tls, None).await?;
        match wire.ask_text(&[b"AUTH", user.as_bytes(), password.unwrap_or_default().as_bytes()]).await? {
            Ok(_) => Ok(wire),
            Err(message) => {
                let message = format!("user {user} with the password in {PASSWORD}: {message}");
                Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
            }
        }
    }

    /// Returns true if the server has closed this idle connection, or has sent bytes that no command asked for.
    pub(crate) fn is_broken(&self) -> bool {
        self.stream.is_broken()
    }

    async fn open_with(address: &str, tls: Option<&TlsConnector>, password: Option<&str>) -> io::Result<Self> {
        let stream = Transport::connect(address, tls).await?;
        let (out, input) = (Vec::with_capacity(1 << 10), BytesMut::with_capacity(16 << 10));
        let mut wire = Self { stream, out, input, taken: 0 };
        // A server without a password rejects `AUTH` but still accepts commands.
        if let Some(password) = password
            && let Err(message) = wire.ask_text(&[b"AUTH", password.as_bytes()]).await?
            && message.starts_with("WRONGPASS")
        {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("the password in {PASSWORD}: {message}"),
            ));
        }
        Ok(wire)
    }

    /// The buffer of commands that the next [`send`](Self::send) writes.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    pub async fn send(&mut self) -> io::Result<()> {
        let sent = self.stream.send(&self.out).await;
        self.out.clear();
        sent
    }

    /// Reads the next reply, and writes any unsent commands while it waits. Cancelling the call loses no data. The
    /// reply's ranges are valid for [`bytes`](Self::bytes) until the next call.
    pub async fn reply(&mut self) -> io::Result<RangeFrame> {
        loop {
            if self.taken == self.input.len() {
                self.input.clear();
                self.taken = 0;
            }
            let decoded = match self.input.len() {
                0 => None,
                _ if self.input.starts_with(TLS_ALERT) => {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "the server expects TLS: use rediss://"));
                }
                _ => decode_range(&self.input[self.taken..])
                    .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?,
            };
            if let Some((frame, length)) = decoded {
                let frame = moved(frame, self.taken);
                self.taken += length;
                return Ok(frame);
            }
            if self.input.len() - self.taken > REPLY_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "reply exceeds the size limit"));
            }
            if self.stream.receive(&mut self.input, &mut self.out).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub fn bytes(&self, range: (usize, usize)) -> &[u8] {
        &self.input[range.0..range.1]
    }

    /// Sends one command and waits for its reply.
    pub async fn ask(&mut self, words: &[&[u8]]) -> io::Result<RangeFrame> {
        command(&mut self.out, words);
        self.reply().await
    }

    /// Like [`ask`](Self::ask), but returns the reply or the server's error as text.
    pub async fn ask_text(&mut self, words: &[&[u8]]) -> io::Result<Result<String, String>> {
        Ok(match self.ask(words).await? {
            RangeFrame::Error(range) => Err(self.text(range)),
            RangeFrame::SimpleString(range) | RangeFrame::BulkString(range) => Ok(self.text(range)),
            other => Ok(format!("{other:?}")),
        })
    }

    pub fn text(&self, range: (usize, usize)) -> String {
        String::from_utf8_lossy(self.bytes(range)).into_owned()
    }
}

/// Shifts a frame's ranges by `by`, because the decoder counts from the start of its slice.
fn moved(frame: RangeFrame, by: usize) -> RangeFrame {
    let shift = |(from, to): (usize, usize)| (from + by, to + by);
    match frame {
        _ if by == 0 => frame,
        RangeFrame::SimpleString(range) => RangeFrame::SimpleString(shift(range)),
        RangeFrame::Error(range) => RangeFrame::Error(shift(range)),
        RangeFrame::BulkString(range) => RangeFrame::BulkString(shift(range)),
        RangeFrame::Array(frames) => RangeFrame::Array(frames.into_iter().map(|frame| moved(frame, by)).collect()),
        RangeFrame::Integer(_) | RangeFrame::Null => frame,
    }
}

/// Appends a command as an array of bulk strings.
pub fn command(out: &mut Vec<u8>, words: &[&[u8]]) {
    header(out, b'*', words.len());
    for word in words {
        bulk(out, word);
    }
}

/// Appends an array header (`*`) or a bulk string header (`$`).
pub fn header(out: &mut Vec<u8>, sign: u8, number: usize) {
    out.push(sign);
    let mut digits = [0; 10];
    let length = crate::load::values::write_number(&mut digits, number as u32);
    out.extend_from_slice(&digits[..length]);
    out.extend_from_slice(b"\r\n");
}

pub fn bulk(out: &mut Vec<u8>, word: &[u8]) {
    header(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
pub(super) mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::task::JoinHandle;

    use super::*;

    /// Starts a server that gives each connection its replies. Its task returns the commands, and the listener.
    pub async fn scripted(connections: &'static [&[&str]]) -> (String, JoinHandle<(Vec<String>, TcpListener)>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let server = tokio::spawn(async move {
            let (mut asked, mut bytes) = (Vec::new(), [0; 200]);
            for replies in connections {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                for reply in *replies {
                    let length = stream.read(&mut bytes).await.expect("a command");
                    asked.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
                    stream.write_all(reply.as_bytes()).await.expect("a reader");
                }
            }
            (asked, listener)
        });
        (address, server)
    }

    #[test]
    fn commands_are_arrays_of_words() {
        let mut out = Vec::new();
        command(&mut out, &[b"SET", b"a", b""]);
        assert_eq!(out, b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$0\r\n\r\n");
    }

    #[tokio::test]
    async fn wrong_password_fails_and_unneeded_password_does_not() {
        const UNNEEDED: &str = "-ERR AUTH without any password configured\r\n";
        let (address, server) = scripted(&[&["+OK\r\n"], &[UNNEEDED], &["-WRONGPASS invalid\r\n"]]).await;
        assert!(Wire::open_with(&address, None, Some("secret")).await.is_ok());
        assert!(Wire::open_with(&address, None, Some("secret")).await.is_ok());
        let error = Wire::open_with(&address, None, Some("secret")).await.err().expect("it is wrong").to_string();
        assert!(error.contains(PASSWORD) && error.contains("WRONGPASS"), "{error}");
        assert_eq!(server.await.expect("a server").0, ["*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n"; 3]);
    }

    #[tokio::test]
    async fn replies_are_taken_one_by_one_however_they_are_cut() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.set_nodelay(true).expect("a socket");
            for part in [&b"+OK\r\n$5\r\nhe"[..], b"llo\r\n*2\r\n:7\r\n$-1\r", b"\n-MOVED 1 b:2\r\n"] {
                stream.write_all(part).await.expect("a reader");
                tokio::task::yield_now().await;
            }
        });
        let mut wire = Wire::open(&address).await.expect("a server");
        assert!(matches!(wire.reply().await, Ok(RangeFrame::SimpleString(range)) if wire.bytes(range) == b"OK"));
        assert!(matches!(wire.reply().await, Ok(RangeFrame::BulkString(range)) if wire.bytes(range) == b"hello"));
        let array = RangeFrame::Array(vec![RangeFrame::Integer(7), RangeFrame::Null]);
        assert_eq!(wire.reply().await.expect("an array"), array);
        assert!(matches!(wire.reply().await, Ok(RangeFrame::Error(range)) if wire.text(range) == "MOVED 1 b:2"));
        assert_eq!(wire.reply().await.expect_err("the end").kind(), io::ErrorKind::UnexpectedEof);
        server.await.expect("a server");
    }
}
