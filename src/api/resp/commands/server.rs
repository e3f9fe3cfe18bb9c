//! Connection commands (`HELLO`, `AUTH`, `PING`) and server introspection (`COMMAND`, `CONFIG`, `TIME`).

use std::time::Duration;

use std::collections::BTreeSet;

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::access;
use crate::api::resp::client_state::{Client, Finish, Session};
use crate::api::resp::context::{Table, find_in};
use crate::api::resp::protocol::frame::Version;
use crate::api::resp::protocol::glob::Matcher;
use crate::data::acl::DEFAULT_USER;
use crate::data::notification::Notified;

/// The Redis version reported to clients, which use it to detect features.
pub const REDIS_VERSION: &str = crate::api::resp::options::REDIS_VERSION;

pub(super) const TASKS: &[task::Entry] = &[(&["wait"], wait_task)];

pub const COMMANDS: &[Command] = &[
    plain("ping", -1, FAST, "connection", "Check that the server responds", ping),
    plain("echo", 2, LOADING | STALE | FAST, "connection", "Return the argument", echo),
    // A change of user is a barrier, so that every step of a command runs as the user who sent it.
    barrier(plain("hello", -1, FREE, "connection", "Choose the protocol, authenticate, set a name", hello)),
    barrier(plain("auth", -2, FREE, "connection", "Authenticate", auth)),
    plain("quit", -1, FREE | ENDS_MULTI, "connection", "Close the connection", quit),
    barrier(plain("reset", 1, FREE | ENDS_MULTI, "connection", "Reset the connection state", reset)),
    plain("readonly", 1, LOADING | STALE | FAST, "cluster", "Accepted: every node answers reads anyway", accept),
    plain("readwrite", 1, LOADING | STALE | FAST, "cluster", "Accepted: every node answers writes anyway", accept),
    plain("asking", 1, FAST, "cluster", "Accepted: no node replies ASK", accept),
    barrier(plain("wait", 3, NOSCRIPT, "generic", "Wait until replicas have the recent writes", wait)),
    plain("time", 1, LOADING | STALE | FAST, "server", "Get the node's time", time),
    plain("lolwut", -1, READ | FAST, "server", "Show the version", lolwut),
    plain("command", -1, LOADING | STALE, "server", "Describe the commands", command),
    plain("config", -2, LOADING | STALE, "server", "Read settings, and change those of logs and notifications", config),
];

const FREE: Flags = NOSCRIPT | LOADING | STALE | FAST | NO_AUTH;
/// Maximum number of names in `COMMAND INFO` and `COMMAND DOCS`. Each description is about 100 times as long as the
/// name.
const DESCRIBED_MAX: usize = 1_000;
/// Maximum size of a client name, library name or library version, which stay in memory as long as the connection.
const CLIENT_TEXT_BYTES_MAX: usize = 4 << 10;
const NOTIFIED: &str = "notify-keyspace-events";

fn now(frame: Frame) -> Result<Plan, Refusal> {
    Ok(Plan::Now(frame))
}

fn accept(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    now(Frame::OK)
}

fn ping(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match call.arguments {
        [_] => now(Frame::Simple("PONG")),
        [_, message] => now(Frame::Bulk(message.clone())),
        _ => Err(error::wrong_arity("ping")),
    }
}

fn echo(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    now(Frame::Bulk(call.arguments[1].clone()))
}

fn auth(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let is_open = || match call.server.access.get() {
        Some(access) => access.anonymous(call.session.client.origin()).is_ok(),
        None => call.server.options.passwords.is_empty(),
    };
    let (user, password) = match call.arguments {
        [_, _] if is_open() => {
            return Err(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure \
                        your configuration is correct?"
                    .into(),
            );
        }
        [_, password] => (Bytes::from(DEFAULT_USER), password),
        [_, user, password] => (user.clone(), password),
        _ => return Err(SYNTAX.into()),
    };
    access::log_in(call, user, password.clone(), Box::new(|_: &mut Session| Ok(Frame::OK)))
}

fn hello(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let mut version = call.session.version;
    let mut name: Option<&Bytes> = None;
    let mut credentials: Option<(&Bytes, &Bytes)> = None;
    if let Some(asked) = call.arguments.get(1) {
        version = match integer_or(asked, "ERR Protocol version is not an integer or out of range")? {
            2 => Version::Two,
            3 => Version::Three,
            _ => return Err("NOPROTO unsupported protocol version".into()),
        };
        let mut options = &call.arguments[2..];
        while let [option, rest @ ..] = options {
            options = match rest {
                [user, password, rest @ ..] if is(option, "AUTH") => {
                    credentials = Some((user, password));
                    rest
                }
                [given, rest @ ..] if is(option, "SETNAME") => {
                    name = Some(given);
                    rest
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(format!("ERR Syntax error in HELLO option '{option}'").into());
                }
            };
        }
    }
    let name = name.cloned();
    if let Some((user, password)) = credentials {
        let finish = move |session: &mut Session| Ok(finish_hello(session, version, name)?);
        return access::log_in(call, user.clone(), password.clone(), Box::new(finish));
    }
    finish_hello(call.session, version, name).map(Plan::Now)
}

/// Applies the options of `HELLO` that follow the login, and builds the reply.
fn finish_hello(session: &mut Session, version: Version, name: Option<Bytes>) -> Result<Frame, Refusal> {
    if !session.authenticated {
        return Err("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
                    <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
                    same time"
            .into());
    }
    if let Some(name) = name {
        set_name(&session.client, &name)?;
    }
    session.version = version;
    session.client.update_texts(|texts| texts.three = version == Version::Three);
    Ok(Frame::map(vec![
        ("server", Frame::text("redis")),
        ("version", Frame::text(REDIS_VERSION)),
        ("proto", Frame::Integer(if version == Version::Three { 3 } else { 2 })),
        ("id", Frame::Integer(session.client.id as i64)),
        ("mode", Frame::text("cluster")),
        ("role", Frame::text("master")),
        ("modules", Frame::Array(Vec::new())),
    ]))
}

/// Rejects a client name, library name or library version that is too long to keep.
pub(super) fn check_client_text(text: &[u8]) -> Result<(), Refusal> {
    if text.len() > CLIENT_TEXT_BYTES_MAX {
        return Err(format!("ERR a client or library name can have at most {CLIENT_TEXT_BYTES_MAX} bytes").into());
    }
    Ok(())
}

/// Sets the connection's name, for `CLIENT SETNAME` and `HELLO`.
pub fn set_name(client: &Client, name: &[u8]) -> Result<(), Refusal> {
    check_client_text(name)?;
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err("ERR Client names cannot contain spaces, newlines or special characters.".into());
    }
    client.update_texts(|texts| texts.name = String::from_utf8_lossy(name).into_owned());
    Ok(())
}

fn quit(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.closing = true;
    now(Frame::OK)
}

fn reset(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    call.session.reset(&call.server.options);
    access::reset(call.session, call.server);
    now(Frame::Simple("RESET"))
}

/// Implements `WAIT`. Plans a reply with the lowest acknowledgement count among the connection's recent writes (see
/// [`WriteAcks`](crate::api::resp::client_state::WriteAcks)), minus one for Redis's master. If the client wants more, the
/// connection then waits for them, except in a transaction (see `api::resp::wait`).
fn wait(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    integer(&call.arguments[1])?;
    if integer_or(&call.arguments[2], "ERR timeout is not an integer or out of range")? < 0 {
        return Err("ERR timeout is negative".into());
    }
    let acks = call.session.reached.report().unwrap_or(0);
    now(Frame::Integer(acks.saturating_sub(1) as i64))
}

fn wait_task(call: &Call<'_>, plan: Plan) -> Result<Task, ErrorReply> {
    let Plan::Now(Frame::Integer(known)) = plan else { return Ok(Task::Plan(plan)) };
    let timeout = Duration::from_millis(integer(&call.arguments[2])? as u64);
    Ok(Task::Wait { known: known as usize, wanted: integer(&call.arguments[1])?, timeout })
}

fn time(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let ms = call.facts.wall_ms();
    let texts = [(ms / 1_000).to_string(), (ms % 1_000 * 1_000).to_string()];
    now(Frame::Array(texts.into_iter().map(Frame::text).collect()))
}

fn lolwut(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    let tide = "   ~    ~  ~\n ~   ~~~    ~~~   ~\n~~~~~    ~~~    ~~~~~~\n";
    now(Frame::Verbatim(format!("{tide}Tidewater ver. {}\n", env!("CARGO_PKG_VERSION"))))
}

/// Builds the `COMMAND` entry of one command. Cluster clients route by its flags and key positions.
fn described(command: &Command) -> Frame {
    let (first, last, step) = command.keys;
    Frame::Array(vec![
        Frame::text(command.name),
        Frame::Integer(command.arity),
        Frame::Set(command.flag_names().map(Frame::Simple).collect()),
        Frame::Integer(first),
        Frame::Integer(last),
        Frame::Integer(step),
        Frame::Set(command.categories().into_iter().map(Frame::Simple).collect()),
        Frame::Array(Vec::new()),
        Frame::Array(key_specs(command)),
        Frame::Array(Vec::new()),
    ])
}

fn key_specs(command: &Command) -> Vec<Frame> {
    let access = if command.has(WRITE) { "RW" } else { "RO" };
    let search = |kind: &'static str, fields: &[(&'static str, i64)]| {
        let fields = fields.iter().map(|(name, value)| (*name, Frame::Integer(*value))).collect();
        Frame::map(vec![("type", Frame::text(kind)), ("spec", Frame::map(fields))])
    };
    let spec = |begin_search: Frame, find_keys: Frame| {
        Frame::map(vec![
            ("flags", Frame::Set(vec![Frame::Simple(access), Frame::Simple("access")])),
            ("begin_search", begin_search),
            ("find_keys", find_keys),
        ])
    };
    if command.lists_streams() {
        let start = Frame::Integer(if command.has(WRITE) { 4 } else { 1 });
        let keyword = Frame::map(vec![("keyword", Frame::text("STREAMS")), ("startfrom", start)]);
        let begin_search = Frame::map(vec![("type", Frame::text("keyword")), ("spec", keyword)]);
        return vec![spec(begin_search, search("range", &[("lastkey", -1), ("keystep", 1), ("limit", 2)]))];
    }
    let spec = |index: i64, find_keys: Frame| spec(search("index", &[("index", index)]), find_keys);
    let (first, last, step) = command.keys;
    // A key spec gives the last key relative to the first, or relative to the end if negative.
    let range = [("lastkey", if last < 0 { last } else { last - first }), ("keystep", step), ("limit", 0)];
    let fixed = (first > 0).then(|| spec(first, search("range", &range)));
    let counted = |at: usize| spec(at as i64, search("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]));
    fixed.into_iter().chain(command.key_count_at().filter(|_| command.group != "scripting").map(counted)).collect()
}

fn documented(command: &Command) -> (Frame, Frame) {
    let documents = vec![
        ("summary", Frame::text(command.summary)),
        ("since", Frame::text("1.0.0")),
        ("group", Frame::text(command.group)),
    ];
    (Frame::text(command.name), Frame::map(documents))
}

fn command(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let table = call.server.commands;
    let find = |name: &Bytes| find_in(table, name);
    let Some(subcommand) = call.arguments.get(1) else {
        return now(Frame::Array(table.iter().map(|command| described(command)).collect()));
    };
    let rest = &call.arguments[2..];
    match word(subcommand).as_str() {
        "INFO" | "DOCS" if rest.len() > DESCRIBED_MAX => {
            Err(format!("ERR at most {DESCRIBED_MAX} commands can be described at once").into())
        }
        "COUNT" => {
            subcommand_arity(call, 2..=2)?;
            now(Frame::Integer(table.len() as i64))
        }
        "INFO" if rest.is_empty() => now(Frame::Array(table.iter().map(|command| described(command)).collect())),
        "INFO" => now(Frame::Array(
            rest.iter().map(|name| find(name).map_or(Frame::NullArray, |(_, command)| described(command))).collect(),
        )),
        "DOCS" if rest.is_empty() => now(Frame::Map(table.iter().map(|command| documented(command)).collect())),
        "DOCS" => now(Frame::Map(rest.iter().filter_map(find).map(|(_, command)| documented(command)).collect())),
        "LIST" => match rest {
            [] => now(Frame::Array(table.iter().map(|command| Frame::text(command.name)).collect())),
            [filter, by, pattern] if is(filter, "FILTERBY") && is(by, "PATTERN") => {
                let (mut matcher, mut named) = (Matcher::default(), Vec::new());
                for command in table {
                    if matcher.matches(pattern, command.name.as_bytes())? {
                        named.push(Frame::text(command.name));
                    }
                }
                now(Frame::Array(named))
            }
            _ => Err(SYNTAX.into()),
        },
        "GETKEYS" => {
            subcommand_arity(call, 3..)?;
            keys_of(table, rest)
        }
        "HELP" => now(Frame::lines(&[
            "COMMAND",
            "COMMAND COUNT",
            "COMMAND INFO [name ...]",
            "COMMAND DOCS [name ...]",
            "COMMAND LIST",
            "COMMAND GETKEYS <command>",
        ])),
        _ => Err(unknown_subcommand(call)),
    }
}

/// Implements `COMMAND GETKEYS`, skipping `TW.WITH` and `TW.ID` prefixes.
fn keys_of(table: Table, line: &[Bytes]) -> Result<Plan, Refusal> {
    let (_, found) = find_in(table, &line[0]).ok_or("ERR Invalid command specified")?;
    if found.has(MOVABLE) && found.group == "tidewater" {
        let inner = line.iter().position(|word| word.as_ref() == b"--").map(|at| &line[at + 1..]);
        return match inner {
            Some(inner @ [_, ..]) => keys_of(table, inner),
            _ => Err("ERR The command has no key arguments".into()),
        };
    }
    if !found.accepts(line.len()) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    if found.name.starts_with("eval") {
        // Redis also lists no key, rather than an error, for a script that declares none.
        return now(Frame::Array(Frame::bulks(super::scripting::declared_keys(line)?.to_vec())));
    }
    let keys: Vec<Bytes> = found.keys_in(line).cloned().collect();
    if keys.is_empty() {
        return Err("ERR The command has no key arguments".into());
    }
    now(Frame::Array(Frame::bulks(keys)))
}

fn set_notified(call: &Call<'_>) -> Result<Plan, Refusal> {
    let failed = |cause: &str| format!("ERR CONFIG SET failed (possibly related to argument '{NOTIFIED}') - {cause}");
    subcommand_arity(call, 4..)?;
    let [_, _, _, letters] = call.arguments else {
        return Err(failed("it applies to the whole cluster, and must be set on its own").into());
    };
    let notified = Notified::parse(letters).map_err(failed)?;
    let node = call.server.node().ok_or_else(|| failed("this server belongs to no cluster"))?;
    access::defer(call, async move {
        let result = node.set_notified(notified).await.map_err(|cause| ErrorReply::from(failed(&cause.to_string())));
        let finish: Finish = Box::new(move |_: &mut Session| result.map(|()| Frame::OK));
        finish
    })
}

fn config(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    match word(&call.arguments[1]).as_str() {
        "GET" => {
            subcommand_arity(call, 3..)?;
            let options = &call.server.options;
            // The settings that redis-benchmark, monitoring tools and client libraries query. Those that do not apply
            // to Tidewater report Redis's value for "disabled".
            let mut settings = vec![
                ("appendonly", "no".to_string()),
                ("cluster-enabled", "yes".to_string()),
                ("databases", crate::data::id::Namespace::COUNT.to_string()),
                ("maxclients", options.max_connections.to_string()),
                ("maxmemory", "0".to_string()),
                ("maxmemory-policy", "noeviction".to_string()),
                (NOTIFIED, call.server.node().map(|node| node.view().notified().to_string()).unwrap_or_default()),
                ("port", call.server.port.to_string()),
                ("proto-max-bulk-len", options.value_size_max.to_string()),
                ("save", String::new()),
                ("timeout", "0".to_string()),
            ];
            settings.extend(super::observability::settings(call));
            let mut matcher = Matcher::default();
            let mut wanted = BTreeSet::new();
            for pattern in &call.arguments[2..] {
                let pattern = pattern.to_ascii_lowercase();
                for (name, _) in &settings {
                    if matcher.matches(&pattern, name.as_bytes())? {
                        wanted.insert(*name);
                    }
                }
            }
            let matching = settings.into_iter().filter(|(name, _)| wanted.contains(name));
            now(Frame::map(matching.map(|(name, value)| (name, Frame::text(value))).collect()))
        }
        "SET" if call.arguments[2..].iter().step_by(2).any(|name| is(name, NOTIFIED)) => set_notified(call),
        "SET" if super::observability::is_settable(&call.arguments[2..]) => super::observability::set(call),
        "SET" | "REWRITE" => {
            Err("ERR CONFIG SET is not supported: settings are in the node's configuration file; change it \
                                  and restart the node (except slowlog-log-slower-than, slowlog-max-len, log-filter \
                                  and notify-keyspace-events)"
                .into())
        }
        "RESETSTAT" => {
            Err("ERR CONFIG RESETSTAT is not supported: counters only grow; compare two readings of INFO".into())
        }
        "HELP" => now(Frame::Array(vec![
            Frame::Simple("CONFIG GET <pattern>"),
            Frame::Simple("CONFIG SET slowlog-log-slower-than|slowlog-max-len|log-filter <value>"),
            Frame::Simple("CONFIG SET notify-keyspace-events <letters>"),
        ])),
        _ => Err(unknown_subcommand(call)),
    }
}
