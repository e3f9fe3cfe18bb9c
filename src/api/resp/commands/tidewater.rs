//! The `TW.*` commands: consistency per connection or command, receipts, siblings, operation IDs and flags.

use std::borrow::Cow;

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::cluster::node_info::NodeInfo;
use crate::api::resp::guarantees::{Evidence, Guarantees, Overrides, SessionChoice};
use crate::api::resp::plan::RequestOptions;
use crate::data::choices::{Choice, Choices, check_fallback};
use crate::data::consistency::{Consistency, Level, Receipt};
use crate::data::id::NodeId;
use crate::data::op::{Key, Op, Reply};
use crate::data::terms::TermsError;
use crate::data::token::SessionToken;
use crate::node::session;
use crate::ring::layout::Layout;
use crate::wire::trace::TraceParent;

/// Maximum timeout that a client can set, in milliseconds.
const TIMEOUT_MAX_MS: i64 = 600_000;
/// The flags of a command that makes no request.
const LOCAL: Flags = LOADING | STALE | FAST;

pub const COMMANDS: &[Command] = &[
    plain("tw.consistency", -1, LOCAL, "tidewater", "Show or choose the connection's consistency", consistency),
    plain("tw.with", -3, MOVABLE, "tidewater", "Choose the consistency of one command", wrapper),
    plain("tw.id", -4, MOVABLE, "tidewater", "Run a command with an operation ID, for safe retries", wrapper),
    barrier(plain("tw.receipt", 1, LOCAL, "tidewater", "Get the receipt of the last command", receipt)),
    barrier(plain(
        "tw.session",
        -1,
        LOCAL,
        "tidewater",
        "Export or extend the connection's session token",
        session_token,
    )),
    keyed("tw.where", 2, READ | FAST, "tidewater", "List a key's owners and fallback nodes", whereabouts),
    keyed("tw.get", 2, READ | FAST, "tidewater", "Get all siblings and their context", get),
    keyed(
        "tw.put",
        -3,
        WRITE | DENYOOM | FAST,
        "tidewater",
        "Write a value that replaces the siblings in a context",
        put,
    ),
    keyed("tw.flag", -2, WRITE | FAST, "tidewater", "Read or set an enable-wins flag", flag),
    plain("tw.help", -1, LOCAL, "tidewater", "Describe the TW commands", help),
];

const HELP: &[&str] = &[
    "TW.CONSISTENCY [READ level] [WRITE level] [DURABLE level|none] [ZONES n] [OWNERS yes|no] [TIMEOUT ms]",
    "               [SERIAL yes|no|auto] [MAXAGE ms|none] [SESSION yes|no|new|token] [FALLBACK level|none]",
    "    Sets the connection's consistency; without arguments, shows it.",
    "    level: any (writes only), one, two, three, quorum, all, local-quorum, each-quorum or a number.",
    "    SERIAL: linearizable, within one slot. MAXAGE: reads of bounded age. SESSION: read your own writes.",
    "    FALLBACK: the level to settle for if too few nodes can be reached; the receipt then says degraded.",
    "TW.WITH <the same options> [TRACEPARENT context] -- <command>",
    "    Sets the consistency of one command, and the W3C trace context that it belongs to.",
    "    With SESSION new or a token, returns the command's reply and the next token.",
    "TW.SESSION [token]",
    "    Returns the connection's session token; with a token, adds it to that session and sets SESSION yes.",
    "TW.ID <UUIDv7> -- <command>",
    "    Applies the command once, however often it is sent with this operation ID.",
    "TW.RECEIPT",
    "    Shows which nodes acknowledged this connection's last command, were missing or were repaired.",
    "TW.WHERE key",
    "    Shows a key's slot, partition, owners, fallback nodes (stand-in) and policy.",
    "TW.CHANGES 0|$|cursor [PREFIX prefix] [SHARD number count] [COUNT count] [BLOCK ms]",
    "    Returns the next cursor, the changed keys, the slot ranges to reread, and 1 if nothing more is waiting.",
    "TW.HOTKEYS",
    "    Lists the keys that this node's clients request most often.",
    "TW.GET key",
    "    Returns all concurrent values (siblings) and their causal context.",
    "TW.PUT key value [CONTEXT context]",
    "    Replaces the siblings that the context covers; without a context, adds a sibling.",
    "TW.FLAG key [ON|OFF]",
    "    Reads or sets a flag and returns its previous state. ON wins over a concurrent OFF.",
];

/// Returns the number of owners of each key (N).
fn replicas(facts: &dyn NodeInfo) -> u8 {
    let (layout, _) = facts.layout();
    layout.replicas.min(u8::try_from(layout.members.len()).unwrap_or(u8::MAX))
}

/// Parses consistency options into `chosen`, `timeout_ms` and `overrides`, and returns those that it has named.
/// After an error, any of them may be changed.
fn options(
    arguments: &[Bytes],
    chosen: &mut Consistency,
    timeout_ms: &mut u64,
    overrides: &mut Option<Box<Overrides>>,
    facts: &dyn NodeInfo,
) -> Result<Choices, Refusal> {
    let (mut rest, mut named) = (arguments, Choices::default());
    while let [option, value, after @ ..] = rest {
        let text = String::from_utf8_lossy(&value[..value.len().min(64)]);
        let level = || text.parse::<Level>().map_err(|error| Refusal::from(format!("ERR {error}")));
        let level_or_none = || Choice::parse(&text).map_err(|error| Refusal::from(format!("ERR {error}")));
        match word(option).as_str() {
            "READ" => named.read = Some(level()?),
            "WRITE" => named.write = Some(level()?),
            "DURABLE" => named.durable = level_or_none()?,
            "FALLBACK" => named.fallback = level_or_none()?,
            "ZONES" => {
                let zones = text.parse().map_err(|_| format!("ERR ZONES '{text}' is not a number from 1 to 255"))?;
                named.zones = Some(zones);
            }
            "OWNERS" if is(value, "yes") => named.owners_only = Some(true),
            "OWNERS" if is(value, "no") => named.owners_only = Some(false),
            "OWNERS" => return Err(format!("ERR OWNERS '{text}' is neither yes nor no").into()),
            "TIMEOUT" => {
                const RANGE: &str = "ERR TIMEOUT is in milliseconds, from 1 to 600000";
                *timeout_ms = match integer_or(value, RANGE)? {
                    ms @ 1..=TIMEOUT_MAX_MS => ms as u64,
                    _ => return Err(RANGE.into()),
                };
            }
            "SERIAL" => overrides.get_or_insert_default().serial = Some(parse_serial(&text)?),
            "MAXAGE" => overrides.get_or_insert_default().max_age_ms = Some(parse_max_age(value)?),
            "SESSION" => overrides.get_or_insert_default().session = Some(parse_session(value)?),
            other => return Err(unknown_option(other)),
        }
        rest = after;
    }
    if let [option] = rest {
        return Err(match word(option).as_str() {
            "READ" | "WRITE" | "DURABLE" | "ZONES" | "OWNERS" | "TIMEOUT" | "SERIAL" | "MAXAGE" | "SESSION"
            | "FALLBACK" => SYNTAX.into(),
            other => unknown_option(other),
        });
    }
    *chosen = named.consistency(*chosen);
    if chosen.zones > 1 {
        chosen.check_zones(facts.layout().0.zones().len()).map_err(|error| format!("ERR {error}"))?;
    }
    let replicas = replicas(facts);
    let fallback = named.fallback.value().map_or(Ok(()), |level| check_fallback(level, replicas));
    chosen.check(replicas).and(fallback).map_err(|error| format!("ERR {error}"))?;
    Ok(named)
}

fn parse_serial(text: &str) -> Result<Option<bool>, Refusal> {
    match word(text.as_bytes()).as_str() {
        "YES" => Ok(Some(true)),
        "NO" => Ok(Some(false)),
        "AUTO" => Ok(None),
        _ => Err(format!("ERR SERIAL '{text}' is not yes, no or auto").into()),
    }
}

fn parse_max_age(value: &[u8]) -> Result<Option<u64>, Refusal> {
    const FORM: &str = "ERR MAXAGE is a number of milliseconds, or none";
    if is(value, "none") {
        return Ok(None);
    }
    Ok(Some(u64::try_from(integer_or(value, FORM)?).map_err(|_| FORM)?))
}

fn parse_session(value: &[u8]) -> Result<SessionChoice, Refusal> {
    Ok(match word(value).as_str() {
        "YES" => SessionChoice::Connection,
        "NO" => SessionChoice::Off,
        "NEW" => SessionChoice::Token(SessionToken::default()),
        _ => SessionChoice::Token(parse_token(value)?),
    })
}

fn parse_token(value: &[u8]) -> Result<SessionToken, TermsError> {
    std::str::from_utf8(value).map_err(|_| TermsError::BadSession("it is not text".into()))?.parse()
}

/// Refuses a token of another cluster, with which all later commands would fail. Each request checks the timestamp.
fn check_token(call: &Call<'_>, token: &SessionToken) -> Result<(), TermsError> {
    call.server.node().map_or(Ok(()), |node| session::check(token, &node.view(), call.facts.wall_ms(), u64::MAX))
}

fn unknown_option(option: &str) -> Refusal {
    format!(
        "ERR unknown option '{option}': use READ, WRITE, DURABLE, ZONES, OWNERS, TIMEOUT, SERIAL, MAXAGE, SESSION or FALLBACK"
    )
    .into()
}

/// Returns true for the prefix commands `TW.WITH` and `TW.ID`.
#[inline]
pub(in crate::api::resp) fn is_prefix(name: &str) -> bool {
    matches!(name, "tw.with" | "tw.id")
}

/// Applies the options of `TW.WITH` or `TW.ID`, and returns the number of arguments before the wrapped command.
pub(in crate::api::resp) fn apply_prefix(
    name: &'static str,
    arguments: &[Bytes],
    (terms, own): (&mut RequestOptions, &mut Choices),
    overrides: &mut Option<Box<Overrides>>,
    facts: &dyn NodeInfo,
) -> Result<usize, Refusal> {
    let dashes = arguments.iter().position(|argument| argument.as_ref() == b"--");
    let Some(dashes) = dashes.filter(|dashes| dashes + 1 < arguments.len()) else {
        return Err(format!("ERR {} needs -- and then a command", name.to_ascii_uppercase()).into());
    };
    let given = &arguments[1..dashes];
    if name == "tw.with" {
        let mut timeout_ms = terms.timeout_us / 1_000;
        *own =
            options(&without_traceparent(given)?, &mut terms.consistency, &mut timeout_ms, overrides, facts)?.or(*own);
        terms.timeout_us = timeout_ms.saturating_mul(1_000);
    } else {
        let [id] = given else { return Err("ERR TW.ID takes one operation id before --".into()) };
        if terms.op_id.is_some() {
            return Err("ERR TW.ID is given twice".into());
        }
        terms.op_id = Some(parse_op_id(id)?);
    }
    Ok(dashes + 1)
}

/// Returns the options of `TW.WITH` without `TRACEPARENT`, which it validates. [`traceparent`] reads that option.
fn without_traceparent(given: &[Bytes]) -> Result<Cow<'_, [Bytes]>, Refusal> {
    let Some(pair) = given.chunks(2).position(|pair| is(&pair[0], "TRACEPARENT")) else { return Ok(given.into()) };
    match &given[2 * pair..] {
        [_, context, rest @ ..] if TraceParent::parse(context).is_some() => {
            Ok([&given[..2 * pair], rest].concat().into())
        }
        _ => Err("ERR TRACEPARENT needs a W3C trace context: 00-<32 hex digits>-<16 hex digits>-01".into()),
    }
}

/// Returns the trace context in the valid `TW.WITH` and `TW.ID` prefixes of a command, if they have one.
pub(in crate::api::resp) fn traceparent(prefixes: &[Bytes]) -> Option<TraceParent> {
    TraceParent::parse(&prefixes.windows(2).find(|pair| is(&pair[0], "TRACEPARENT"))?[1])
}

/// The command table's placeholder handler for `TW.WITH` and `TW.ID`. `dispatch` removes these prefix commands before
/// any handler runs.
fn wrapper(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    Err(SYNTAX.into())
}

fn consistency(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    if call.arguments.len() > 1 {
        let (mut consistency, mut timeout_ms, mut overrides) =
            (call.session.consistency, call.session.timeout_ms, None);
        let named = options(&call.arguments[1..], &mut consistency, &mut timeout_ms, &mut overrides, call.facts)?;
        if let Some(given) = overrides {
            if let Some(SessionChoice::Token(token)) = &given.session {
                check_token(call, token)?;
            }
            call.session.client.state.guarantees.choose(&given)?;
        }
        call.session.client.state.guarantees.name(named);
        (call.session.consistency, call.session.timeout_ms) = (consistency, timeout_ms);
        return Ok(Plan::Now(Frame::OK));
    }
    let Consistency { read, write, durable, zones, owners_only } = call.session.consistency;
    let yes_or_no = |is_on| Frame::text(if is_on { "yes" } else { "no" });
    let mut entries = vec![
        ("read", Frame::text(read.to_string())),
        ("write", Frame::text(write.to_string())),
        ("durable", Frame::text(durable.map_or("none".to_string(), |level| level.to_string()))),
        ("zones", Frame::Integer(i64::from(zones))),
        ("owners", yes_or_no(owners_only)),
        ("timeout", Frame::unsigned(call.session.timeout_ms)),
    ];
    let Guarantees { serial, max_age_ms, session, own, .. } = call.session.client.state.guarantees.chosen();
    entries.extend(serial.map(|is_on| ("serial", yes_or_no(is_on))));
    entries.extend(max_age_ms.map(|ms| ("maxage", Frame::unsigned(ms))));
    entries.extend(session.map(|_| ("session", yes_or_no(true))));
    let inherited = call.server.node().and_then(|node| node.as_member().fallback()).filter(|_| !own.names_replicas());
    let fallback = own.fallback.or(inherited.into()).value();
    entries.extend(fallback.map(|level| ("fallback", Frame::text(level.to_string()))));
    Ok(Plan::Now(Frame::map(entries)))
}

fn session_token(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let connection = &call.session.client.state.guarantees;
    let own = connection.token();
    match &call.arguments[1..] {
        [] if connection.chosen().session.is_none() && own.get() == SessionToken::default() => {
            Err("ERR this connection has no session: send TW.CONSISTENCY SESSION yes before its reads and writes"
                .into())
        }
        [] => Ok(Plan::Now(Frame::text(own.get().to_string()))),
        [text] => {
            let token = parse_token(text)?;
            check_token(call, &token)?;
            connection.choose(&Overrides { session: Some(SessionChoice::Connection), ..Overrides::default() })?;
            own.merge(&token)?;
            Ok(Plan::Now(Frame::OK))
        }
        _ => Err(error::wrong_arity(call.name)),
    }
}

/// Formats node IDs using the names and zones in a layout.
struct Names<'a>(&'a Layout);

impl Names<'_> {
    fn node(&self, id: NodeId) -> Frame {
        match self.0.members.iter().find(|member| member.id == id) {
            Some(member) => Frame::text(member.name.clone()),
            None => Frame::text(id.to_string()),
        }
    }

    fn nodes(&self, ids: &[NodeId]) -> Frame {
        Frame::Array(ids.iter().map(|id| self.node(*id)).collect())
    }

    fn zone(&self, id: NodeId) -> Frame {
        let member = self.0.members.iter().find(|member| member.id == id);
        Frame::text(member.map_or(String::new(), |member| member.zone.clone()))
    }
}

fn receipt(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let Some((receipt, requests)) = &call.session.receipt else { return Ok(Plan::Now(Frame::Null)) };
    let degraded = receipt.is_degraded();
    let Receipt {
        coordinator,
        layout,
        acks,
        needed,
        missing,
        disagreed,
        repaired,
        stamped_again,
        duplicate,
        unchanged,
        doubted,
        took_us,
    } = receipt;
    let (members, _) = call.facts.layout();
    let names = Names(&members);
    let acks = acks.iter().map(|ack| {
        Frame::map(vec![
            ("node", names.node(ack.node)),
            ("zone", names.zone(ack.node)),
            ("kind", Frame::text(if ack.stand_in_for.is_none() { "owner" } else { "stand-in" })),
            ("for", ack.stand_in_for.map_or(Frame::Null, |owner| names.node(owner))),
            ("fsynced", Frame::Boolean(ack.fsynced)),
        ])
    });
    let mut entries = vec![
        ("coordinator", coordinator.map_or(Frame::Null, |id| names.node(id))),
        ("layout", Frame::Integer(*layout as i64)),
        ("needed", Frame::Integer(i64::from(*needed))),
        ("acks", Frame::Array(acks.collect())),
        ("missing", names.nodes(missing)),
        ("disagreed", names.nodes(disagreed)),
        ("repaired", names.nodes(repaired)),
        ("stamped-again", Frame::Boolean(*stamped_again)),
        ("duplicate", Frame::Boolean(*duplicate)),
        ("unchanged", Frame::Boolean(*unchanged)),
        ("doubted", Frame::Integer(i64::from(*doubted))),
        ("took-us", Frame::unsigned(*took_us)),
        // For a multi-request command, the receipt shown is the weakest of this many.
        ("requests", Frame::Integer(*requests as i64)),
        ("degraded", Frame::Boolean(degraded)),
    ];
    let Evidence { position, age_ms, policies } = call.session.client.state.guarantees.evidence();
    entries.extend(position.map(|position| ("position", Frame::unsigned(position))));
    entries.extend(age_ms.map(|ms| ("age-ms", Frame::unsigned(ms))));
    entries.extend((!policies.is_empty()).then(|| ("policy", Frame::Array(Frame::bulks(policies)))));
    Ok(Plan::Now(Frame::map(entries)))
}

fn whereabouts(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let found = call.facts.whereabouts(&Key::new(call.arguments[1].clone()));
    let nodes = found.nodes.into_iter().map(|(_, name, zone, owner, up)| {
        Frame::map(vec![
            ("node", Frame::text(name)),
            ("zone", Frame::text(zone)),
            ("kind", Frame::text(if owner { "owner" } else { "stand-in" })),
            ("up", Frame::Boolean(up)),
        ])
    });
    let mut entries = vec![
        ("slot", Frame::Integer(i64::from(found.slot))),
        ("partition", Frame::Integer(i64::from(found.partition.0))),
        ("layout", Frame::Integer(found.layout as i64)),
        ("nodes", Frame::Array(nodes.collect())),
    ];
    let key = Key { namespace: call.session.client.namespace(), bytes: call.arguments[1].clone() };
    let policy = call.server.node().and_then(|node| node.as_member().policy_of(&key));
    entries.extend(policy.map(|policy| ("policy", Frame::Bulk(policy.prefix.clone()))));
    Ok(Plan::Now(Frame::map(entries)))
}

/// Formats a sibling read as the values followed by the causal context in hexadecimal.
fn siblings(reply: Reply) -> Frame {
    match reply {
        Reply::Siblings { values, context } => {
            Frame::Array(vec![Frame::Array(Frame::bulks(values)), Frame::text(hex::encode(context))])
        }
        other => unexpected(&other),
    }
}

fn get(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::one(&call.arguments[1], Op::SiblingsGet, siblings))
}

fn put(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let context = match &call.arguments[3..] {
        [] => None,
        [option, text] if is(option, "CONTEXT") => {
            let unread = || error::of(&crate::data::op::RequestError::BadContext);
            let context = hex::decode(text).ok().map(Bytes::from);
            Some(context.ok_or_else(unread)?).filter(|context| !context.is_empty())
        }
        _ => return Err(SYNTAX.into()),
    };
    let value = call.arguments[2].clone();
    Ok(Plan::one(&call.arguments[1], Op::SiblingsPut { value, context }, siblings))
}

fn flag(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = match &call.arguments[2..] {
        [] => Op::FlagGet,
        [state] if is(state, "on") => Op::FlagSet { on: true },
        [state] if is(state, "off") => Op::FlagSet { on: false },
        _ => return Err(SYNTAX.into()),
    };
    Ok(Plan::one(&call.arguments[1], op, |reply| match reply {
        Reply::Bool(on) => Frame::Boolean(on),
        other => unexpected(&other),
    }))
}

fn help(_: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(Plan::Now(Frame::lines(HELP)))
}
