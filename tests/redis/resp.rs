//! A blocking RESP connection, for tests that race clients on threads.

use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::TcpStream;

use crate::redis::harness::{TIMEOUT, encode};

/// A minimal RESP client that can send arbitrary bytes.
pub struct Resp {
    reader: BufReader<TcpStream>,
}

impl Resp {
    pub fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the node accepts connections");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set");
        stream.set_write_timeout(Some(TIMEOUT)).expect("set");
        stream.set_nodelay(true).expect("set");
        Self { reader: BufReader::new(stream) }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        // The server may already have closed the connection.
        let _ = self.reader.get_mut().write_all(bytes);
    }

    /// Returns a second handle to the socket, for a thread that sends while another reads.
    pub fn sender(&self) -> TcpStream {
        self.reader.get_ref().try_clone().expect("a second handle")
    }

    /// Reads one reply and formats it as `+OK`, `-ERR ...`, `:1`, the value, `(nil)` or `[a, b]`. Returns `(end)` if
    /// the connection is closed.
    pub fn reply(&mut self) -> String {
        let mut line = Vec::new();
        match self.reader.read_until(b'\n', &mut line) {
            Ok(0) => return "(end)".into(),
            Ok(_) => {}
            // Sending after the server has closed turns the close into a reset.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return "(end)".into(),
            Err(error) => panic!("no answer: {error}"),
        }
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        let (kind, rest) = line.split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("$", Ok(length)) => {
                let mut value = vec![0; length + 2];
                self.reader.read_exact(&mut value).expect("the value comes");
                value.truncate(length);
                String::from_utf8_lossy(&value).into_owned()
            }
            ("*", Ok(count)) => {
                let elements: Vec<String> = (0..count).map(|_| self.reply()).collect();
                format!("[{}]", elements.join(", "))
            }
            ("$" | "*", Err(_)) => "(nil)".into(),
            _ => line,
        }
    }

    pub fn ask<A: AsRef<[u8]>>(&mut self, words: &[A]) -> String {
        self.send(&encode(words));
        self.reply()
    }

    /// Sends a command whose arguments are separated by single spaces, and returns the reply.
    pub fn line(&mut self, line: &str) -> String {
        self.ask(&line.split(' ').collect::<Vec<_>>())
    }

    /// Returns the connection after a command that changes its state, such as `SELECT`.
    #[track_caller]
    pub fn after(mut self, line: &str) -> Self {
        assert_eq!(self.line(line), "+OK", "{line}");
        self
    }

    /// Sends each command, and compares its reply. For an error or an array, the start of the reply is enough.
    #[track_caller]
    pub fn check(&mut self, table: &[(&str, &str)]) {
        for (command, wanted) in table {
            let reply = self.line(command);
            let fits = if wanted.starts_with(['-', '[']) { reply.starts_with(wanted) } else { reply == *wanted };
            assert!(fits, "{command}\n  wanted {wanted}\n  got    {reply}");
        }
    }

    /// Sends `commands` between `MULTI` and `EXEC`, and returns the reply to `EXEC`.
    pub fn transaction(&mut self, commands: &[&str]) -> String {
        self.send(format!("MULTI\r\n{}\r\nEXEC\r\n", commands.join("\r\n")).as_bytes());
        assert_eq!(self.reply(), "+OK");
        commands.iter().for_each(|_| drop(self.reply()));
        self.reply()
    }

    /// Returns a number from the receipt of the last command.
    pub fn receipt_entry(&mut self, name: &str) -> Option<u64> {
        self.line("TW.RECEIPT").split_once(&format!(" {name}, :"))?.1.split([',', ']']).next()?.parse().ok()
    }
}

#[track_caller]
pub fn assert_starts(reply: &str, start: &str) {
    assert!(reply.starts_with(start), "{reply:?} does not start with {start:?}");
}

/// Returns a new, unique UUIDv7.
pub fn op_id() -> String {
    tidewater::Client::new_op_id().to_string()
}
