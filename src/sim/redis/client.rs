//! A Redis client that knows only what the bytes on its connection tell it. It fails over to a random node.

use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream};

use crate::host::locks::lock_anyway as lock;
use crate::host::runtime::{sleep, timeout};
use crate::sim::random::Random;

/// The bytes that a connection buffers in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The trace shows only this much of a command.
const TRACED_BYTES: usize = 4 << 10;
/// The time for which a client waits for the replies to one pipeline.
const PATIENCE: Duration = Duration::from_secs(4);

/// The state that the clients share with the simulation.
#[derive(Default)]
pub(super) struct Network {
    /// New connections, each with a number that chooses its node.
    pub connecting: Vec<(usize, DuplexStream)>,
    pub takes_load: bool,
    /// The commands and replies for the trace.
    pub lines: Vec<String>,
}

/// A reply, as RESP2 has it.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Value {
    Text(String),
    Integer(i64),
    Null,
    Array(Vec<Value>),
    Error(String),
    /// The connection broke, or the client stopped waiting.
    Lost,
}

/// What a reply says about the effect of its command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Applied,
    NotApplied,
    Unknown,
}

impl Value {
    /// Reads the reply as the manual's table of errors says.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Error(text) if !text.contains("may have") && !text.starts_with("INCOMPLETE") => Effect::NotApplied,
            Self::Error(_) | Self::Lost => Effect::Unknown,
            _ => Effect::Applied,
        }
    }

    pub fn is_error(&self, start: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(start))
    }

    /// Returns the texts in the reply.
    pub fn texts(&self) -> Vec<String> {
        match self {
            Self::Text(text) => vec![text.clone()],
            Self::Array(items) => items.iter().flat_map(Self::texts).collect(),
            _ => Vec::new(),
        }
    }
}

pub(super) struct Client {
    network: Arc<Mutex<Network>>,
    pub random: Random,
    /// The arguments of `TW.CONSISTENCY` for each new connection.
    pub consistency: String,
    stream: Option<BufReader<DuplexStream>>,
}

impl Client {
    pub fn new(network: Arc<Mutex<Network>>, random: Random) -> Self {
        Self { network, random, consistency: String::new(), stream: None }
    }

    /// Returns a further client with the same consistency.
    pub fn another(&mut self) -> Self {
        Self {
            consistency: self.consistency.clone(),
            ..Self::new(self.network.clone(), Random::new(self.random.draw()))
        }
    }

    pub fn takes_load(&self) -> bool {
        lock(&self.network).takes_load
    }

    pub fn disconnect(&mut self) {
        self.stream = None;
    }

    /// Opens a connection with the default options to this node, modulo the number of nodes.
    pub fn connect_to(&mut self, node: usize) {
        let (own, other) = tokio::io::duplex(BUFFER_BYTES);
        lock(&self.network).connecting.push((node, other));
        self.stream = Some(BufReader::new(own));
    }

    /// Connects to a node that answers, unless the client has a connection.
    pub async fn connect(&mut self) {
        while self.stream.is_none() {
            let node = self.random.below(1 << 16) as usize;
            self.connect_to(node);
            if self.ask(&format!("TW.CONSISTENCY {}", self.consistency)).await != Value::Text("OK".into()) {
                self.disconnect();
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    pub async fn ask(&mut self, command: &str) -> Value {
        self.pipeline(&[command.into()]).await.remove(0)
    }

    /// Sends inline commands in one write, and returns a value for each.
    pub async fn pipeline(&mut self, commands: &[String]) -> Vec<Value> {
        let mut replies = Vec::new();
        if let Some(stream) = &mut self.stream {
            let bytes = commands.iter().fold(String::new(), |mut all, command| {
                let _ = write!(all, "{command}\r\n");
                all
            });
            let exchange = async {
                stream.write_all(bytes.as_bytes()).await.ok()?;
                while replies.len() < commands.len() {
                    replies.push(read(stream).await?);
                }
                Some(())
            };
            if timeout(PATIENCE, exchange).await != Ok(Some(())) {
                self.disconnect();
            }
        }
        replies.resize(commands.len(), Value::Lost);
        let commands = Vec::from_iter(commands.iter().map(|command| command.get(..TRACED_BYTES).unwrap_or(command)));
        lock(&self.network).lines.push(format!("redis {commands:?} gets {replies:?}"));
        replies
    }
}

/// Reads one reply. Returns `None` at the end of the stream.
fn read(stream: &mut BufReader<DuplexStream>) -> BoxFuture<'_, Option<Value>> {
    Box::pin(async move {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        let (kind, rest) = line.strip_suffix("\r\n")?.split_at(1);
        Some(match (kind, rest.parse::<i64>()) {
            ("+", _) => Value::Text(rest.into()),
            ("-", _) => Value::Error(rest.into()),
            (":", Ok(number)) => Value::Integer(number),
            ("$" | "*", Ok(-1)) => Value::Null,
            ("$", Ok(length)) => {
                let mut bytes = vec![0; length as usize + 2];
                stream.read_exact(&mut bytes).await.ok()?;
                Value::Text(String::from_utf8_lossy(&bytes[..length as usize]).into())
            }
            ("*", Ok(count)) => {
                let mut items = Vec::new();
                for _ in 0..count {
                    items.push(read(stream).await?);
                }
                Value::Array(items)
            }
            _ => panic!("the frontend has sent {line:?}"),
        })
    })
}
