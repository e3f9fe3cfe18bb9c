//! Connections to a cluster: the Rust client, and minimal RESP and HTTP clients.

use std::time::Duration;

use tidewater::admin::certificates;
use tidewater::net::tls::Identity;
use tidewater::{Client, ClientError, ClientOptions};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{Cluster, within};

impl Cluster {
    pub fn identity(&self) -> Identity {
        certificates::identity(&self.local.tls_dir()).expect("made with the cluster")
    }

    pub fn client_options(&self) -> ClientOptions {
        ClientOptions::new(self.local.addresses(), self.identity())
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.client_options()).await.expect("a node answers")
    }

    /// Waits until the cluster is in sync, and returns a client with this timeout.
    pub async fn client_in_sync(&self, timeout: Duration) -> Client {
        let client = self.client().await.within(timeout);
        self.until_in_sync(&client).await;
        client
    }

    /// Issues a certificate for `user` into a folder of that name.
    pub async fn issue(&self, user: &str, role: &str) {
        let line = format!("tls issue --dir data/tls --out {user} --name client --role {role} --user {user}");
        self.operate(&line).await.expect(0);
    }

    /// Connects with the certificate in a folder of the test.
    pub async fn connect_as(&self, folder: &str) -> Result<Client, ClientError> {
        let identity = certificates::identity(&self.path().join(folder)).expect("it was issued");
        Client::connect(ClientOptions::new(self.local.addresses(), identity)).await
    }

    pub async fn resp(&self, number: u16) -> Resp {
        Resp::connect(&self.node(number).resp).await
    }
}

/// A minimal Redis client.
pub struct Resp(BufReader<TcpStream>);

impl Resp {
    pub async fn connect(address: &str) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.expect("the RESP port is open")))
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        // The server may already have closed the connection after a protocol error.
        let _ = self.0.write_all(bytes).await;
    }

    /// Reads one non-array reply: `+OK`, `-ERR ...`, `:1` or a bulk string's contents. Returns "(end)" if the
    /// connection is closed.
    pub async fn reply(&mut self) -> String {
        within(Duration::from_secs(30), async {
            let mut line = String::new();
            if self.0.read_line(&mut line).await.unwrap_or(0) == 0 {
                return "(end)".to_owned();
            }
            let line = line.trim_end().to_owned();
            let Some(length) = line.strip_prefix('$') else { return line };
            let Ok(length) = length.parse::<usize>() else { return "(nil)".to_owned() };
            let mut value = vec![0; length + 2];
            self.0.read_exact(&mut value).await.expect("the value comes");
            value.truncate(length);
            String::from_utf8_lossy(&value).into_owned()
        })
        .await
    }

    pub async fn ask(&mut self, words: &[&[u8]]) -> String {
        self.send(&encode(words)).await;
        self.reply().await
    }

    pub async fn line(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.ask(&words).await
    }

    /// Sends a command, and returns the strings and numbers in its reply, without the nesting.
    pub async fn flat(&mut self, line: &str) -> Vec<String> {
        self.send(&encode(&Vec::from_iter(line.split(' ')))).await;
        self.flat_reply().await
    }

    /// Reads one reply, and returns its strings and numbers without the nesting.
    pub async fn flat_reply(&mut self) -> Vec<String> {
        let (mut next, mut left, mut items) = (self.reply().await, 0, Vec::new());
        loop {
            match next.strip_prefix('*').and_then(|count| count.parse::<usize>().ok()) {
                Some(count) => left += count,
                None => items.push(next),
            }
            if left == 0 {
                return items;
            }
            (next, left) = (self.reply().await, left - 1);
        }
    }

    /// Sends inline commands at once, and returns their replies, none of which may be an array.
    pub async fn pipeline(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
        let mut texts: Vec<String> = lines.into_iter().map(|line| format!("{}\r\n", line.as_ref())).collect();
        self.send(texts.concat().as_bytes()).await;
        for text in &mut texts {
            *text = self.reply().await;
        }
        texts
    }

    /// Sends each command in turn, and requires that none fails.
    pub async fn run_all(&mut self, lines: &[impl AsRef<str>]) {
        for line in lines.iter().map(AsRef::as_ref) {
            let reply = self.line(line).await;
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }
}

pub fn encode<A: AsRef<[u8]>>(words: &[A]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.as_ref().len()).as_bytes());
        bytes.extend_from_slice(word.as_ref());
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Sends an HTTP GET and returns the status code and body, or `None` if the server does not reply.
pub async fn http_get(address: &str, path: &str) -> Option<(u16, String)> {
    let ask = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        let question = format!("GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n");
        stream.write_all(question.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let code = head.split(' ').nth(1)?.parse().ok()?;
        Some((code, body.to_owned()))
    };
    tokio::time::timeout(Duration::from_secs(10), ask).await.ok()?
}
