//! Reads a running Redis server or Redis Cluster. This is the only module that uses the `redis` crate.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ClientTlsConfig, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisError,
    TlsCertificates, Value,
};

use super::info::Info;
use crate::admin::CliError;
use crate::data::collect::CollectTree;
use crate::data::stream::{Entry, Head, StreamId};
use crate::data::stream_group::{Consumer, Pending};
use crate::node::stream_copy::GroupPart;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// The `COUNT` hint of each `SCAN`. A resumed import copies about this many keys again.
const KEYS_PER_PAGE: usize = 500;
/// The `COUNT` hint of each `SSCAN`, `HSCAN` and `ZSCAN`, and the size of a page of a stream.
const ENTRIES_PER_PAGE: usize = 200;

/// The address and credentials of a Redis server. The type has no `Debug`, so that the password cannot reach a log.
#[derive(Clone)]
pub(crate) struct RedisUrl {
    info: ConnectionInfo,
    /// The database that the URL names. `None` selects all databases.
    db: Option<u32>,
}

impl RedisUrl {
    /// Parses `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS. `password` applies if the URL has
    /// none. An error does not repeat the URL, which may contain a password.
    pub(crate) fn parse(text: &str, password: Option<&str>) -> Result<Self, CliError> {
        let invalid = |why: &dyn std::fmt::Display| {
            CliError::usage(format!("--from needs redis://[USER:PASSWORD@]HOST[:PORT][/DB] or rediss://...: {why}"))
        };
        let url = url::Url::parse(text).map_err(|error| invalid(&error))?;
        if !matches!(url.scheme(), "redis" | "rediss") || url.query().is_some() {
            return Err(invalid(&"the URL has another scheme, or a query"));
        }
        let db = match url.path().trim_matches('/') {
            "" => None,
            number => Some(number.parse().map_err(|_| invalid(&"the database is not a number"))?),
        };
        let mut info = text.into_connection_info().map_err(|error| invalid(&error))?;
        if let (None, Some(password)) = (info.redis_settings().password(), password) {
            let settings = info.redis_settings().clone().set_password(password);
            info = info.set_redis_settings(settings);
        }
        Ok(Self { info, db })
    }

    /// Presents this certificate chain and private key, both in PEM form, to every server of the source.
    pub(crate) fn with_certificate(self, client_cert: Vec<u8>, client_key: Vec<u8>) -> Result<Self, CliError> {
        if !matches!(self.info.addr(), ConnectionAddr::TcpTls { .. }) {
            return Err(CliError::usage("--from-cert needs a rediss:// URL in --from"));
        }
        let client_tls = Some(ClientTlsConfig { client_cert, client_key });
        match redis::Client::build_with_tls(self.info, TlsCertificates { client_tls, root_cert: None }) {
            Ok(client) => Ok(Self { info: client.get_connection_info().clone(), db: self.db }),
            Err(error) => Err(CliError::usage(format!("--from-cert and --from-key need PEM files: {error}"))),
        }
    }

    /// Returns `HOST:PORT`, with `/DB` if the URL names a database.
    pub(crate) fn label(&self) -> String {
        format!("{}{}", self.info.addr(), self.db.map(|db| format!("/{db}")).unwrap_or_default())
    }

    pub(crate) fn names_a_database(&self) -> bool {
        self.db.is_some()
    }

    /// Returns the URL of another node of the same Redis Cluster. An empty `host` stands for this URL's host.
    fn of_peer(&self, host: &str, port: u16) -> Self {
        let mut address = self.info.addr().clone();
        if let ConnectionAddr::Tcp(own_host, own_port) | ConnectionAddr::TcpTls { host: own_host, port: own_port, .. } =
            &mut address
        {
            *own_port = port;
            if !host.is_empty() {
                host.clone_into(own_host);
            }
        }
        Self { info: self.info.clone().set_addr(address), db: None }
    }
}

/// One database of one Redis process, which one `SCAN` iteration covers.
pub(super) struct Keyspace {
    url: RedisUrl,
    /// The ID of the Redis process. It changes when the process restarts, which invalidates its `SCAN` cursors.
    run_id: String,
    pub db: u32,
    /// The number of keys that Redis reported when [`survey`] listed this keyspace.
    pub keys: u64,
}

impl Keyspace {
    /// Returns a name that identifies the keyspace for as long as its cursors are valid.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.run_id, self.db)
    }
}

/// The databases to copy from a Redis server or Redis Cluster, and the processes that serve them.
pub(super) struct SourceInventory {
    pub keyspaces: Vec<Keyspace>,
    /// Describes the source's processes and their slots. A scan is complete only if this text was the same throughout.
    pub topology: String,
    /// The databases that have keys but that the URL does not select.
    pub other_databases: BTreeSet<u32>,
}

/// Finds the keyspaces to copy: those of every master if `url` is a node of a Redis Cluster. Fails if a scan of the
/// source would not return its current data.
pub(super) async fn survey(url: &RedisUrl) -> Result<SourceInventory, CliError> {
    let seed = Reader::connect(url, 0).await?;
    let seed_info = seed.info().await?;
    seed_info.check_is_data_server().map_err(CliError::usage)?;
    let mut masters = BTreeMap::new();
    if seed_info.get("cluster_enabled") == Some("1") {
        if url.db.is_some_and(|db| db != 0) {
            return Err(CliError::usage("a Redis Cluster has only database 0: remove the number from --from"));
        }
        let ranges: Vec<Vec<Value>> = seed.query(redis::cmd("CLUSTER").arg("SLOTS")).await?;
        for range in ranges {
            let (host, port, slots) = master_of(&range).ok_or_else(|| seed.failed("CLUSTER SLOTS is malformed"))?;
            let master = url.of_peer(&host, port);
            masters.entry(master.label()).or_insert((master, BTreeSet::new())).1.insert(slots);
        }
        if masters.is_empty() {
            return Err(seed.failed("the Redis Cluster has no slots assigned"));
        }
    } else {
        masters.insert(url.label(), (url.clone(), BTreeSet::new()));
    }
    let mut survey =
        SourceInventory { keyspaces: Vec::new(), topology: String::new(), other_databases: BTreeSet::new() };
    for (master, slots) in masters.into_values() {
        // Redis refuses the connection if it has no database with this number.
        let first_db = url.db.unwrap_or(0);
        let reader = Reader::connect(&master, first_db).await?;
        let info = reader.info().await?;
        info.check_is_current().map_err(|why| reader.failed(&why))?;
        let run_id = info.get("run_id").ok_or_else(|| reader.failed("INFO has no run_id"))?;
        if !slots.is_empty() && is_migrating(&reader.query::<String>(redis::cmd("CLUSTER").arg("NODES")).await?) {
            return Err(reader.failed("a slot is being migrated; repeat the command when the resharding has finished"));
        }
        survey.topology.push_str(&format!("{run_id} {slots:?};"));
        let mut databases = info.databases();
        // One database is scanned even if `INFO` lists none, so that only a finished scan can report an empty source.
        databases.entry(first_db).or_insert(0);
        for (db, keys) in databases {
            if url.db.is_none_or(|wanted| wanted == db) {
                survey.keyspaces.push(Keyspace { url: master.clone(), run_id: run_id.to_owned(), db, keys });
            } else {
                survey.other_databases.insert(db);
            }
        }
    }
    Ok(survey)
}

/// Returns the master's host and port, and the first and last slot, of one entry of `CLUSTER SLOTS`.
fn master_of(range: &[Value]) -> Option<(String, u16, (i64, i64))> {
    let [Value::Int(first), Value::Int(last), Value::Array(master), ..] = range else { return None };
    let [host, Value::Int(port), ..] = &master[..] else { return None };
    let host = match host {
        Value::BulkString(host) => String::from_utf8(host.clone()).ok()?,
        _ => String::new(),
    };
    Some((host, u16::try_from(*port).ok()?, (*first, *last)))
}

/// Returns true if a reply to `CLUSTER NODES` shows a slot that is moving to or from the node.
fn is_migrating(nodes: &str) -> bool {
    nodes.contains("->-") || nodes.contains("-<-")
}

/// The remaining lifetime of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lifetime {
    Gone,
    Unlimited,
    Millis(u64),
}

impl Lifetime {
    fn of_pttl(pttl: i64) -> Self {
        match pttl {
            -1 => Self::Unlimited,
            pttl => u64::try_from(pttl).map_or(Self::Gone, Self::Millis),
        }
    }
}

/// The reason why a key could not be read.
pub(super) enum ReadError {
    /// Redis refuses this key, for example because its type has just changed or an ACL rule hides it.
    Key(String),
    /// The source is unusable.
    Source(CliError),
}

impl From<ReadError> for CliError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Key(why) => CliError::failed(why),
            ReadError::Source(error) => error,
        }
    }
}

/// A connection to one keyspace. Concurrent calls share the connection as one pipeline.
pub(super) struct Reader {
    connection: MultiplexedConnection,
    label: String,
}

impl Reader {
    pub(super) async fn open(keyspace: &Keyspace) -> Result<Self, CliError> {
        Self::connect(&keyspace.url, keyspace.db).await
    }

    async fn connect(url: &RedisUrl, db: u32) -> Result<Self, CliError> {
        let label = url.info.addr().to_string();
        let failed = |error: RedisError| {
            let place = if db == 0 { String::new() } else { format!(" and select database {db}") };
            CliError::failed(format!("cannot connect to Redis at {label}{place}: {}", describe(&error)))
        };
        let info = url.info.clone().set_redis_settings(url.info.redis_settings().clone().set_db(db.into()));
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(Some(REPLY_TIMEOUT));
        let client = redis::Client::open(info).map_err(failed)?;
        let connection = client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?;
        Ok(Self { connection, label })
    }

    /// Returns the cursor of the next page, which is 0 after the last page, and the distinct keys of this page.
    pub(super) async fn keys(&self, cursor: u64) -> Result<(u64, BTreeSet<Bytes>), CliError> {
        let (next, keys): (u64, Vec<Vec<u8>>) =
            self.query(redis::cmd("SCAN").arg(cursor).arg("COUNT").arg(KEYS_PER_PAGE)).await?;
        Ok((next, keys.into_iter().map(Bytes::from).collect_tree()))
    }

    /// Returns the reply to `TYPE`, which is `none` for a missing key.
    pub(super) async fn type_name(&self, key: &[u8]) -> Result<String, ReadError> {
        self.query(redis::cmd("TYPE").arg(key)).await
    }

    /// Returns true if Redis confirms that `key` does not exist.
    pub(super) async fn is_gone(&self, key: &[u8]) -> Result<bool, CliError> {
        match self.type_name(key).await {
            Ok(name) => Ok(name == "none"),
            Err(ReadError::Key(_)) => Ok(false),
            Err(ReadError::Source(error)) => Err(error),
        }
    }

    pub(super) async fn string_length(&self, key: &[u8]) -> Result<u64, ReadError> {
        self.query(redis::cmd("STRLEN").arg(key)).await
    }

    /// Reads a string and its lifetime in one pipeline. A Redis that is above `maxmemory` would refuse a transaction.
    pub(super) async fn string(&self, key: &[u8]) -> Result<(Option<Bytes>, Lifetime), ReadError> {
        let mut pipeline = redis::pipe();
        pipeline.cmd("GET").arg(key).cmd("PTTL").arg(key);
        let replies = pipeline.query_async(&mut self.connection.clone()).await;
        let (value, pttl): (Option<Vec<u8>>, i64) = replies.map_err(|error| self.classify(error))?;
        Ok((value.map(Bytes::from), Lifetime::of_pttl(pttl)))
    }

    pub(super) async fn lifetime(&self, key: &[u8]) -> Result<Lifetime, ReadError> {
        self.query(redis::cmd("PTTL").arg(key)).await.map(Lifetime::of_pttl)
    }

    /// Sends `command`, one of `SSCAN`, `HSCAN` and `ZSCAN`. Returns the next cursor and the flat list of the page.
    pub(super) async fn entries(&self, command: &str, key: &[u8], cursor: u64) -> Result<(u64, Vec<Bytes>), ReadError> {
        let (next, entries): (u64, Vec<Vec<u8>>) =
            self.query(redis::cmd(command).arg(key).arg(cursor).arg("COUNT").arg(ENTRIES_PER_PAGE)).await?;
        Ok((next, entries.into_iter().map(Bytes::from).collect()))
    }

    /// Returns up to `count` elements of a list, from the index `start` on.
    pub(super) async fn elements(&self, key: &[u8], start: usize, count: usize) -> Result<Vec<Bytes>, ReadError> {
        let elements: Vec<Vec<u8>> =
            self.query(redis::cmd("LRANGE").arg(key).arg(start).arg(start + count - 1)).await?;
        Ok(elements.into_iter().map(Bytes::from).collect())
    }

    /// Returns a stream's head, and the number of entries that were removed from it. Redis counts those from version 7.
    pub(super) async fn stream_head(&self, key: &[u8]) -> Result<(Head, u64), ReadError> {
        let info: Fields = self.query(redis::cmd("XINFO").arg("STREAM").arg(key)).await?;
        let length: u64 = field(&info, "length")?;
        let head = Head {
            last_id: stream_id(field(&info, "last-generated-id")?)?,
            entries_added: field(&info, "entries-added").unwrap_or(length),
            max_deleted_id: field(&info, "max-deleted-entry-id").and_then(stream_id).unwrap_or_default(),
        };
        Ok((head, head.entries_added.saturating_sub(length)))
    }

    /// Returns a page of the entries between two IDs, and numbers them from `ordinal` on.
    pub(super) async fn stream_entries(
        &self,
        key: &[u8],
        ends: [StreamId; 2],
        ordinal: u64,
    ) -> Result<Vec<Entry>, ReadError> {
        let [low, high] = ends.map(|id| id.to_string());
        let page: Vec<(String, Vec<Vec<u8>>)> =
            self.query(redis::cmd("XRANGE").arg(key).arg(low).arg(high).arg("COUNT").arg(ENTRIES_PER_PAGE)).await?;
        let entries = (ordinal..).zip(page).map(|(ordinal, (id, fields))| {
            stream_id(id).map(|id| Entry::new(id, ordinal, &Vec::from_iter(fields.into_iter().map(Bytes::from))))
        });
        entries.collect()
    }

    /// Returns a stream's groups, without their consumers and pending entries.
    pub(super) async fn groups(&self, key: &[u8]) -> Result<Vec<GroupPart>, ReadError> {
        let groups: Vec<Fields> = self.query(redis::cmd("XINFO").arg("GROUPS").arg(key)).await?;
        let group = |info: &Fields| -> Result<GroupPart, ReadError> {
            let (name, start) = (field::<Vec<u8>>(info, "name")?.into(), stream_id(field(info, "last-delivered-id")?)?);
            Ok(GroupPart { name, start, entries_read: field(info, "entries-read").ok(), ..GroupPart::default() })
        };
        groups.iter().map(group).collect()
    }

    /// Returns a group's consumers. Their times count back from `now_ms`, so that Redis's clock does not matter.
    pub(super) async fn consumers(&self, key: &[u8], group: &[u8], now_ms: u64) -> Result<Vec<Consumer>, ReadError> {
        let consumers: Vec<Fields> = self.query(redis::cmd("XINFO").arg("CONSUMERS").arg(key).arg(group)).await?;
        let time = |ago_ms: i64| u64::try_from(ago_ms).ok().map(|ago_ms| now_ms.saturating_sub(ago_ms));
        let consumer = |info: &Fields| -> Result<Consumer, ReadError> {
            let (name, idle_ms) = (field::<Vec<u8>>(info, "name")?.into(), field::<i64>(info, "idle")?);
            let active_ms = time(field(info, "inactive").unwrap_or(idle_ms));
            Ok(Consumer { name, seen_ms: time(idle_ms).unwrap_or(now_ms), active_ms, pending: 0 })
        };
        consumers.iter().map(consumer).collect()
    }

    /// Returns a page of a group's pending entries between two IDs. Their times count back from `now_ms`.
    pub(super) async fn pending(
        &self,
        key: &[u8],
        group: &[u8],
        ends: [StreamId; 2],
        now_ms: u64,
    ) -> Result<Vec<Pending>, ReadError> {
        let [low, high] = ends.map(|id| id.to_string());
        let page: Vec<(String, Vec<u8>, u64, u64)> =
            self.query(redis::cmd("XPENDING").arg(key).arg(group).arg(low).arg(high).arg(ENTRIES_PER_PAGE)).await?;
        let pending = page.into_iter().map(|(id, consumer, idle_ms, deliveries)| {
            let delivered_ms = now_ms.saturating_sub(idle_ms);
            stream_id(id).map(|id| Pending { id, consumer: consumer.into(), delivered_ms, deliveries })
        });
        pending.collect()
    }

    async fn info(&self) -> Result<Info, CliError> {
        let text: Vec<u8> = self.query(&redis::cmd("INFO")).await?;
        Ok(Info::parse(&String::from_utf8_lossy(&text)))
    }

    async fn query<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> Result<T, ReadError> {
        command.query_async(&mut self.connection.clone()).await.map_err(|error| self.classify(error))
    }

    fn classify(&self, error: RedisError) -> ReadError {
        let text = describe(&error);
        // A pipeline reports the errors of its commands only in its text.
        match ["WRONGTYPE", "NOPERM", "NoPerm", "NOGROUP", "no such key"].iter().any(|code| text.contains(code)) {
            true => ReadError::Key(format!("Redis at {} refused: {text}", self.label)),
            false => ReadError::Source(self.failed(&text)),
        }
    }

    fn failed(&self, why: &str) -> CliError {
        CliError::failed(format!("cannot read from Redis at {}: {why}", self.label))
    }
}

/// One map in a reply to `XINFO`.
type Fields = HashMap<String, Value>;

fn field<T: redis::FromRedisValue>(fields: &Fields, name: &str) -> Result<T, ReadError> {
    let value = fields.get(name).and_then(|value| redis::from_redis_value_ref(value).ok());
    value.ok_or_else(|| ReadError::Key(format!("Redis's reply to XINFO has no valid {name}")))
}

fn stream_id(text: String) -> Result<StreamId, ReadError> {
    StreamId::parse(text.as_bytes()).ok_or_else(|| ReadError::Key(format!("Redis returned the invalid ID {text}")))
}

/// Returns the text of `error`, with the remedy if a certificate is the cause.
fn describe(error: &RedisError) -> String {
    let text = error.to_string();
    if text.contains("CertificateRequired") {
        format!("{text}; give a client certificate with --from-cert and --from-key")
    } else if text.contains("UnknownIssuer") {
        format!("{text}; set SSL_CERT_FILE to the certificate of the authority that signed Redis's certificate")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_server_and_optionally_a_database() {
        let label = |text| RedisUrl::parse(text, None).map(|url| url.label()).expect(text);
        assert_eq!(label("redis://localhost"), "localhost:6379");
        assert_eq!(label("redis://ada:secret@127.0.0.1:7000/"), "127.0.0.1:7000");
        assert_eq!(label("rediss://localhost/0"), "localhost:6379/0");
    }

    #[test]
    fn an_invalid_url_is_refused_without_showing_its_password() {
        for text in ["localhost:6379", "http://:secret@host", "redis://:secret@host/x", "redis://:secret@host:99999"] {
            let error = RedisUrl::parse(text, None).err().expect(text).to_string();
            assert!(error.contains("--from needs redis://") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_password_in_the_url_takes_precedence() {
        let password = |text| {
            let url = RedisUrl::parse(text, Some("other")).expect(text);
            url.info.redis_settings().password().map(str::to_owned)
        };
        assert_eq!(password("redis://:own@localhost").as_deref(), Some("own"));
        assert_eq!(password("redis://localhost").as_deref(), Some("other"));
    }
}
