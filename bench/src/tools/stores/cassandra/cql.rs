//! Talks to Cassandra through the `scylla` driver, with prepared statements and without retries.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::errors::{DbError, ExecutionError, RequestAttemptError};
use scylla::policies::host_filter::AllowListHostFilter;
use scylla::policies::load_balancing::{DefaultPolicy, NodeIdentifier, SingleTargetLoadBalancingPolicy};
use scylla::policies::retry::FallthroughRetryPolicy;
use scylla::response::query_result::{QueryResult, QueryRowsResult};
use scylla::serialize::row::SerializeRow;
use scylla::statement::prepared::PreparedStatement;
use scylla::statement::{Consistency, SerialConsistency};
use scylla::value::{Counter, CqlValue, Row};

use super::super::client::{CLIENT_TIMEOUT, MALFORMED, UNSUPPORTED};
use super::config::CQL_PORT;
use super::{Level, START_TIMEOUT};
use crate::cluster::Outcome;
use crate::load::values::{Seen, Value};
use crate::network::{HOSTS, address};
use crate::target::resp::{BROKEN, NO_ANSWER, NOT_SENT};
use crate::target::{Call, Refusal, Response, Verb};

const SCHEMA: [&str; 3] = [
    "CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS bench.strings (key blob PRIMARY KEY, value blob)",
    "CREATE TABLE IF NOT EXISTS bench.counters (key blob PRIMARY KEY, value counter)",
];
/// Every conditional insert has a key of its own, so the row can only stem from that insert.
const NOT_APPLIED: Refusal = Refusal { why: "not applied", may_have_happened: true };

fn cql_address(host: usize) -> SocketAddr {
    (address(host), CQL_PORT).into()
}

/// Returns the settings of a session with one host's node, or without a host, of a token-aware session with all nodes.
fn session(host: Option<usize>, profile: ExecutionProfile) -> Outcome<SessionBuilder> {
    let builder = SessionBuilder::new().known_node_addr(cql_address(host.unwrap_or(0)));
    let (builder, policy) = match host.map(cql_address) {
        Some(node) => (
            builder.host_filter(Arc::new(AllowListHostFilter::new([node])?)).fetch_schema_metadata(false),
            SingleTargetLoadBalancingPolicy::new(NodeIdentifier::NodeAddress(node), None),
        ),
        None => (builder, DefaultPolicy::builder().token_aware(true).build()),
    };
    let profile = profile.to_builder().load_balancing_policy(policy).retry_policy(Arc::new(FallthroughRetryPolicy));
    Ok(builder.default_execution_profile_handle(profile.build().into_handle()))
}

struct Connection {
    session: Session,
    get: PreparedStatement,
    set: PreparedStatement,
    insert_if_absent: PreparedStatement,
    increment: PreparedStatement,
    get_counter: PreparedStatement,
}

impl Connection {
    async fn open(host: Option<usize>, level: Level) -> Outcome<Self> {
        let (read, write) = match level {
            Level::One => (Consistency::One, Consistency::One),
            Level::Quorum => (Consistency::Quorum, Consistency::Quorum),
            Level::All => (Consistency::All, Consistency::All),
            Level::Serial => (Consistency::Serial, Consistency::Quorum),
        };
        let profile = ExecutionProfile::builder().serial_consistency(Some(SerialConsistency::Serial));
        let session = session(host, profile.request_timeout(Some(CLIENT_TIMEOUT)).build())?.build().await?;
        let prepare = async |text: &str, consistency| {
            let mut statement = session.prepare(text).await?;
            statement.set_consistency(consistency);
            Outcome::Ok(statement)
        };
        Ok(Self {
            get: prepare("SELECT value FROM bench.strings WHERE key = ?", read).await?,
            set: prepare("INSERT INTO bench.strings (key, value) VALUES (?, ?)", write).await?,
            insert_if_absent: prepare("INSERT INTO bench.strings (key, value) VALUES (?, ?) IF NOT EXISTS", write)
                .await?,
            increment: prepare("UPDATE bench.counters SET value = value + 1 WHERE key = ?", write).await?,
            get_counter: prepare("SELECT value FROM bench.counters WHERE key = ?", read).await?,
            session,
        })
    }

    async fn run(&self, statement: &PreparedStatement, values: impl SerializeRow) -> Result<QueryResult, Refusal> {
        self.session.execute_unpaged(statement, values).await.map_err(|error| refusal(&error))
    }

    async fn rows(&self, statement: &PreparedStatement, values: impl SerializeRow) -> Result<QueryRowsResult, Refusal> {
        self.run(statement, values).await?.into_rows_result().map_err(|_| MALFORMED)
    }
}

pub(in super::super) struct Cql {
    host: Option<usize>,
    level: Level,
    connection: RefCell<Rc<Connection>>,
}

impl Cql {
    pub(super) fn check_driver() -> Result<(), &'static str> {
        Ok(())
    }

    /// Fails until the first node knows all the others.
    pub(super) async fn create_tables() -> Outcome<()> {
        let profile = ExecutionProfile::builder().request_timeout(Some(START_TIMEOUT)).build();
        let session = session(Some(0), profile)?.auto_await_schema_agreement(false).build().await?;
        if session.get_cluster_state().get_nodes_info().len() < HOSTS.len() {
            return Err("the nodes have not found each other".into());
        }
        for statement in SCHEMA {
            session.query_unpaged(statement, ()).await?;
        }
        Ok(())
    }

    /// Connects to the node of `host` alone. Without a host, each request goes to a replica of its key.
    pub(in super::super) async fn connect(host: Option<usize>, level: Level) -> Outcome<Self> {
        Ok(Self { host, level, connection: RefCell::new(Rc::new(Connection::open(host, level).await?)) })
    }

    fn connection(&self) -> Rc<Connection> {
        self.connection.borrow().clone()
    }

    /// Replaces a session that has lost its nodes, so that the driver's backoff does not prolong an outage.
    pub(in super::super) async fn reconnect(&self) {
        let cluster = self.connection().session.get_cluster_state();
        if !cluster.get_nodes_info().iter().any(|node| node.is_connected())
            && let Ok(connection) = Connection::open(self.host, self.level).await
        {
            self.connection.replace(Rc::new(connection));
        }
    }

    /// Sends a read or a write of a string or a counter.
    pub(in super::super) async fn send(&self, call: &Call) -> Result<Response, Refusal> {
        let (connection, key) = (self.connection(), call.key.as_bytes());
        match call.verb {
            Verb::Get => {
                let rows = connection.rows(&connection.get, (key,)).await?;
                let row = rows.maybe_first_row::<(&[u8],)>().map_err(|_| MALFORMED)?;
                let parse = |(bytes,)| Value::parse(call.value.run, call.value.item, bytes);
                Ok(Response::Value(row.map_or(Seen::Nothing, parse)))
            }
            Verb::GetCounter => {
                let rows = connection.rows(&connection.get_counter, (key,)).await?;
                let row = rows.maybe_first_row::<(Counter,)>().map_err(|_| MALFORMED)?;
                Ok(Response::Sum(row.map_or(0, |(Counter(sum),)| sum)))
            }
            Verb::Set if self.level == Level::Serial => {
                self.insert_if_absent(call).await?.then_some(Response::Done).ok_or(NOT_APPLIED)
            }
            Verb::Set => connection.run(&connection.set, (key, bytes(call))).await.map(|_| Response::Done),
            Verb::Increment => connection.run(&connection.increment, (key,)).await.map(|_| Response::Done),
            _ => Err(UNSUPPORTED),
        }
    }

    /// Writes the call's value in a lightweight transaction. Returns false if the key exists.
    pub(in super::super) async fn insert_if_absent(&self, call: &Call) -> Result<bool, Refusal> {
        let connection = self.connection();
        let rows = connection.rows(&connection.insert_if_absent, (call.key.as_bytes(), bytes(call))).await;
        // A transaction can find too few replicas after some have accepted its proposal.
        let rows = rows.map_err(|refusal| Refusal { may_have_happened: refusal != NOT_SENT, ..refusal })?;
        match rows.first_row::<Row>().map_err(|_| MALFORMED)?.columns.first() {
            Some(Some(CqlValue::Boolean(is_applied))) => Ok(*is_applied),
            _ => Err(MALFORMED),
        }
    }
}

fn bytes(call: &Call) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(call.value.length as usize);
    call.value.write(&mut bytes);
    bytes
}

fn refusal(error: &ExecutionError) -> Refusal {
    let unknown = |why| Refusal { why, may_have_happened: true };
    match error {
        ExecutionError::EmptyPlan | ExecutionError::ConnectionPoolError(_) => NOT_SENT,
        ExecutionError::RequestTimeout(_) => NO_ANSWER,
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(error, _)) => match error {
            DbError::Unavailable { .. } => Refusal { why: "unavailable", may_have_happened: false },
            DbError::ReadTimeout { .. } | DbError::WriteTimeout { .. } => unknown("timed out"),
            DbError::Overloaded => unknown("overloaded"),
            _ => unknown("refused"),
        },
        _ => BROKEN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_reached_no_replica_must_be_absent() {
        let reply = |error| ExecutionError::LastAttemptError(RequestAttemptError::DbError(error, String::new()));
        let errors = [
            reply(DbError::Unavailable { consistency: Consistency::Quorum, required: 2, alive: 1 }),
            ExecutionError::EmptyPlan,
            reply(DbError::ServerError),
            ExecutionError::RequestTimeout(CLIENT_TIMEOUT),
        ];
        assert_eq!(errors.map(|error| refusal(&error).may_have_happened), [false, false, true, true]);
    }
}
