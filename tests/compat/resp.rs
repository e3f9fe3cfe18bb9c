//! A Redis connection that compares replies as text. The upgrade test uses it too.

use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisResult, Value};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Resp {
    address: String,
    connection: MultiplexedConnection,
}

impl Resp {
    pub async fn connect(address: &str) -> RedisResult<Self> {
        let config = AsyncConnectionConfig::new().set_connection_timeout(Some(TIMEOUT));
        let config = config.set_response_timeout(Some(TIMEOUT));
        let client = redis::Client::open(format!("redis://{address}"))?;
        let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Self { address: address.to_owned(), connection })
    }

    /// Sends the words of `line`. Returns the elements of the reply separated by spaces, or the code of an error.
    pub async fn try_call(&mut self, line: &str) -> RedisResult<String> {
        let mut command = redis::Cmd::new();
        command.arg(line.split(' ').collect::<Vec<_>>());
        Ok(text(&self.connection.send_packed_command(&command).await?))
    }

    /// Like [`try_call`](Self::try_call), but panics if the connection fails.
    pub async fn call(&mut self, line: &str) -> String {
        self.try_call(line).await.unwrap_or_else(|error| panic!("`{line}` at {}: {error}", self.address))
    }

    /// Sends each command in turn, and requires its reply.
    pub async fn expect(&mut self, steps: &[(&str, &str)]) {
        for (line, reply) in steps {
            assert_eq!(self.call(line).await, *reply, "`{line}` at {}", self.address);
        }
    }
}

fn text(reply: &Value) -> String {
    match reply {
        Value::Nil => "nil".to_owned(),
        Value::Okay => "OK".to_owned(),
        Value::Int(number) => number.to_string(),
        Value::SimpleString(text) => text.clone(),
        Value::BulkString(bytes) => bytes.escape_ascii().to_string(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::ServerError(error) => error.code().to_owned(),
        other => format!("{other:?}"),
    }
}
