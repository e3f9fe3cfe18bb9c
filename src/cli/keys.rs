//! Subcommands that read or write keys.
//!
//! `--explain` prints the receipt to standard error, so standard output holds only the value. `--output json` prints
//! both in one object.

use std::collections::HashSet;
use std::io::{self, Read, Write};
use std::process::ExitCode;

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::keys::{
    DelArgs, ExpireArgs, FieldsArgs, FlagArgs, FlagState, GetArgs, HsetArgs, IncrArgs, KeyArgs, KeysVerb, MembersArgs,
    PutArgs, SiblingsVerb,
};
use super::args::terms::TermsArgs;
use super::args::{Output, RequestArgs};
use super::render::{self, Names, columns, json_bytes, one_line, text};
use super::terms::{Proven, prove};
use super::{CliError, EXIT_ABSENT, connect, emit, print};
use crate::client::Client;
use crate::data::choices::Rule;
use crate::data::decimal::Decimal;
use crate::data::id::{Namespace, OpId};
use crate::data::op::{Condition, Op, Reply, SetExpiry};

/// Runs a key subcommand, prints its result and returns the exit code.
///
/// # Errors
/// Fails if the arguments are invalid, the cluster is unreachable or the request is rejected.
pub(super) async fn run(verb: &KeysVerb, namespace: Namespace, terms: TermsArgs) -> Result<ExitCode, CliError> {
    check(verb)?;
    terms.check(verb.is_write())?;
    let client = connect_for(verb.request(), verb.change_id()).await?.in_namespace(namespace);
    let client = terms.apply(client);
    let done = match verb {
        KeysVerb::Where(args) => whereabouts(&client, args).await,
        KeysVerb::Explain(args) => super::explain::run(&client, args).await,
        KeysVerb::Get(args) => get(&client, args).await,
        KeysVerb::Put(args) => put(&client, args).await,
        KeysVerb::Del(args) => del(&client, args).await,
        KeysVerb::Exists(args) => exists(&client, args).await,
        KeysVerb::Ttl(args) => ttl(&client, args).await,
        KeysVerb::Expire(args) => expire(&client, args).await,
        KeysVerb::Incr(args) => increment(&client, args, args.by).await,
        KeysVerb::Decr(args) => increment(&client, args, args.by.negated()).await,
        KeysVerb::Sadd(MembersArgs { request, key, members }) => {
            change(&client, request, key, Op::SetAdd { members: members.clone() }, "added").await
        }
        KeysVerb::Srem(MembersArgs { request, key, members }) => {
            change(&client, request, key, Op::SetRemove { members: members.clone() }, "removed").await
        }
        KeysVerb::Smembers(args) => set_members(&client, args).await,
        KeysVerb::Sismember(args) => set_contains(&client, args).await,
        KeysVerb::Hset(args) => hash_set(&client, args).await,
        KeysVerb::Hget(args) => hash_get(&client, args).await,
        KeysVerb::Hgetall(args) => hash_all(&client, args).await,
        KeysVerb::Hdel(FieldsArgs { request, key, fields }) => {
            change(&client, request, key, Op::HashRemove { fields: fields.clone() }, "removed").await
        }
        KeysVerb::Siblings(args) => match &args.verb {
            SiblingsVerb::Get(args) => siblings(&client, &args.request, &args.key, Op::SiblingsGet).await,
            SiblingsVerb::Put(args) => {
                let op = Op::SiblingsPut { value: args.value.clone(), context: args.context.clone() };
                siblings(&client, &args.request, &args.key, op).await
            }
        },
        KeysVerb::Flag(args) => flag(&client, args).await,
    };
    client.close();
    done
}

/// Runs a subcommand that is one operation. `describe` returns `None` for a reply that does not belong to the operation.
pub(super) async fn run_one(
    request: &RequestArgs,
    namespace: Namespace,
    terms: TermsArgs,
    key: &Bytes,
    op: Op,
    describe: impl FnOnce(&Reply) -> Option<Shown>,
) -> Result<ExitCode, CliError> {
    let is_read = op.is_read();
    terms.check(!is_read)?;
    let client = connect_for(request, request.op_id.filter(|_| !is_read)).await?.in_namespace(namespace);
    let client = terms.apply(client);
    let done = ask(&client, request, key, op).await.and_then(|answer| {
        let shown = describe(&answer.value).ok_or_else(|| unexpected(&answer.value))?;
        show(&client, request, key, is_read, &answer, shown)
    });
    client.close();
    done
}

/// Connects to the cluster. `change_id` is the `--op-id` of a write, which an earlier invocation may have applied.
pub(super) async fn connect_for(request: &RequestArgs, change_id: Option<OpId>) -> Result<Client, CliError> {
    connect::choosing(&request.connect, request.consistency.choices()).await.map_err(|error| match change_id {
        Some(op_id) => CliError::NotSent { error: Box::new(error), op_id },
        None => error,
    })
}

/// Validates the argument constraints that clap cannot express.
fn check(verb: &KeysVerb) -> Result<(), CliError> {
    match verb {
        KeysVerb::Hset(args) if args.pairs.len() % 2 != 0 => Err(CliError::usage(format!(
            "hset takes pairs of field and value, but {} arguments were given: the last field has no value",
            args.pairs.len()
        ))),
        KeysVerb::Del(args) if args.keys.len() > 1 && args.request.op_id.is_some() => {
            Err(CliError::usage("--op-id identifies a single write: delete one key with it"))
        }
        _ => Ok(()),
    }
}

/// Sends one request, using the operation ID from `--op-id` if one was given.
pub(super) async fn ask(
    client: &Client,
    request: &RequestArgs,
    key: &Bytes,
    op: Op,
) -> Result<Proven<Reply>, CliError> {
    let named = request.op_id.map(|op_id| client.named(op_id));
    prove(named.as_ref().unwrap_or(client).request(key, op)).await
}

/// A reply formatted both as text and as JSON. If `absent` is true, the command exits with code 4.
pub(super) struct Shown {
    text: String,
    value: Value,
    absent: bool,
}

impl Shown {
    pub(super) fn new(text: impl Into<String>, value: Value) -> Self {
        Self { text: text.into(), value, absent: false }
    }

    pub(super) fn absent_when(self, absent: bool) -> Self {
        Self { absent, ..self }
    }

    /// A missing value. In text mode it is reported on standard error, and standard output stays empty.
    pub(super) fn absent() -> Self {
        Self { text: String::new(), value: Value::Null, absent: true }
    }
}

/// Prints a reply in the requested format and returns the exit code. `read` is true if the request was a read.
pub(super) fn show<T>(
    client: &Client,
    request: &RequestArgs,
    key: &Bytes,
    read: bool,
    answer: &Proven<T>,
    shown: Shown,
) -> Result<ExitCode, CliError> {
    let (layout, _) = client.layout();
    let names = Names(&layout);
    match request.connect.output {
        Output::Text => {
            if shown.absent && shown.text.is_empty() {
                eprintln!("(not there)");
            } else {
                print(&format!("{}\n", shown.text))?;
            }
            print_receipt(request, read, answer, &names);
        }
        Output::Json => {
            let object = json!({
                "key": json_bytes(key),
                "value": shown.value,
                "op_id": answer.op_id.map(|op_id| op_id.to_string()),
                "attempts": answer.attempts,
                "receipt": render::json_receipt(&answer.receipt, &names).with_proof(&answer.proof),
            });
            print(&format!("{object}\n"))?;
        }
    }
    Ok(ExitCode::from(if shown.absent { EXIT_ABSENT } else { super::EXIT_DONE }))
}

/// Prints the receipt if `--explain` asks for it, and a session's next token in any case.
fn print_receipt<T>(request: &RequestArgs, read: bool, answer: &Proven<T>, names: &Names) {
    if request.explain {
        let own = request.consistency.choices();
        let chosen = match answer.proof.policy.as_ref().map(|policy| policy.rule) {
            Some(Rule::Levels(policy)) => own.or(policy),
            _ => own,
        };
        let asked = chosen.consistency(Default::default());
        eprint!("{}", render::receipt(answer, &answer.proof, read, &asked, names));
    }
    if let Some(token) = &answer.proof.session {
        eprintln!("session {token}");
    }
}

/// The error for a reply whose type does not match the request, which indicates a bug.
pub(super) fn unexpected(reply: &Reply) -> CliError {
    CliError::failed(format!("the node's reply does not match the request: {reply:?}"))
}

async fn get(client: &Client, args: &GetArgs) -> Result<ExitCode, CliError> {
    let answer = ask(client, &args.request, &args.key, Op::Get).await?;
    let Reply::Value(value) = &answer.value else { return Err(unexpected(&answer.value)) };
    if let (true, Some(value)) = (args.raw, value) {
        let mut out = io::stdout().lock();
        out.write_all(value).and_then(|()| out.flush()).map_err(CliError::io("the standard output"))?;
        print_receipt(&args.request, true, &answer, &Names(&client.layout().0));
        return Ok(ExitCode::SUCCESS);
    }
    let shown = match value {
        Some(value) => Shown::new(text(value), json_bytes(value)),
        None => Shown::absent(),
    };
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn put(client: &Client, args: &PutArgs) -> Result<ExitCode, CliError> {
    let value = match (&args.value, &args.file) {
        (Some(value), _) => value.clone(),
        (None, Some(path)) if path.as_os_str() == "-" => {
            let mut bytes = Vec::new();
            io::stdin().read_to_end(&mut bytes).map_err(CliError::io("the standard input"))?;
            Bytes::from(bytes)
        }
        (None, Some(path)) => {
            Bytes::from(std::fs::read(path).map_err(CliError::io(format!("reading {}", path.display())))?)
        }
        (None, None) => return Err(CliError::usage("put takes a value, or --file PATH")),
    };
    let condition = match (args.if_absent, args.if_present) {
        (true, _) => Condition::Absent,
        (_, true) => Condition::Present,
        _ => Condition::Always,
    };
    let expiry = match args.expire {
        Some(after) => SetExpiry::At(from_now(client, after).await),
        None if args.keep_ttl => SetExpiry::Keep,
        None => SetExpiry::Never,
    };
    let answer = ask(client, &args.request, &args.key, Op::Set { value, expiry, condition, old: false }).await?;
    let Reply::Bool(written) = answer.value else { return Err(unexpected(&answer.value)) };
    let message = match (written, condition) {
        (true, _) => "written",
        (false, Condition::Absent) => "not written: the key is there",
        (false, Condition::Always) => "not written: the key does not hold the expected string",
        (false, _) => "not written: the key is not there",
    };
    show(client, &args.request, &args.key, false, &answer, Shown::new(message, json!(written)).absent_when(!written))
}

/// Returns the time `after` from now, in milliseconds since the Unix epoch. Uses the cluster's clock, because the nodes
/// evaluate expiries and the local clock may be wrong.
async fn from_now(client: &Client, after: std::time::Duration) -> u64 {
    client.learn_time().await;
    client.time_ms().saturating_add(u64::try_from(after.as_millis()).unwrap_or(u64::MAX))
}

async fn del(client: &Client, args: &DelArgs) -> Result<ExitCode, CliError> {
    let mut printed = Ok(ExitCode::SUCCESS);
    for key in &args.keys {
        let answer = ask(client, &args.request, key, Op::Delete).await?;
        let Reply::Bool(deleted) = answer.value else { return Err(unexpected(&answer.value)) };
        let message = if deleted { "deleted" } else { "nothing was there" };
        let message = if args.keys.len() > 1 { format!("{}: {message}", one_line(key)) } else { message.to_owned() };
        // Delete every key even if standard output has been closed.
        printed = show(client, &args.request, key, false, &answer, Shown::new(message, json!(deleted))).and(printed);
    }
    printed
}

async fn exists(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let answer = ask(client, &args.request, &args.key, Op::Exists).await?;
    let Reply::Bool(there) = answer.value else { return Err(unexpected(&answer.value)) };
    let shown = Shown::new(if there { "yes" } else { "no" }, json!(there)).absent_when(!there);
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn ttl(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let answer = ask(client, &args.request, &args.key, Op::Deadline).await?;
    let Reply::Deadline(deadline) = answer.value else { return Err(unexpected(&answer.value)) };
    let shown = match deadline {
        None => Shown::absent(),
        Some(None) => Shown::new("never expires", json!({ "expire_at_ms": null })),
        Some(Some(at_ms)) => {
            client.learn_time().await;
            let left = std::time::Duration::from_millis(at_ms.saturating_sub(client.time_ms()));
            Shown::new(render::duration(left), json!({ "expire_at_ms": at_ms, "left_ms": left.as_millis() as u64 }))
        }
    };
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn expire(client: &Client, args: &ExpireArgs) -> Result<ExitCode, CliError> {
    let at_ms = match args.after {
        Some(after) => Some(from_now(client, after).await),
        None => None,
    };
    let condition = crate::data::op::DeadlineCondition::Always;
    let answer = ask(client, &args.request, &args.key, Op::SetDeadline { at_ms, condition }).await?;
    let Reply::Bool(done) = answer.value else { return Err(unexpected(&answer.value)) };
    // The reply is false both for a missing key and for a key that has no expiry to remove.
    let is_there = done || args.never && client.exists(&args.key).await?.value;
    let shown = match (is_there, args.after) {
        (false, _) => Shown::absent(),
        (true, Some(after)) => Shown::new(format!("expires in {}", render::duration(after)), json!(true)),
        (true, None) => Shown::new("never expires", json!(true)),
    };
    show(client, &args.request, &args.key, false, &answer, shown)
}

async fn increment(client: &Client, args: &IncrArgs, by: Decimal) -> Result<ExitCode, CliError> {
    // A decimal increment lets 0.5 + 1 give 1.5; whole sums still print as integers.
    let answer = ask(client, &args.request, &args.key, Op::Increment { by, integer: false }).await?;
    let sum = match &answer.value {
        Reply::Decimal(sum) => *sum,
        Reply::Integer(sum) => Decimal::from_integer(*sum),
        other => return Err(unexpected(other)),
    };
    let value = match sum.to_integer() {
        Some(integer) => json!(integer),
        None => json!(sum.to_string()),
    };
    show(client, &args.request, &args.key, false, &answer, Shown::new(sum.to_string(), value))
}

/// Runs a write that returns a number of members or fields, and prints that number followed by `done`, such as "added".
async fn change(client: &Client, request: &RequestArgs, key: &Bytes, op: Op, done: &str) -> Result<ExitCode, CliError> {
    let answer = ask(client, request, key, op).await?;
    let Reply::Integer(count) = answer.value else { return Err(unexpected(&answer.value)) };
    show(client, request, key, false, &answer, Shown::new(format!("{count} {done}"), json!(count)))
}

async fn set_members(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let answer = prove(client.set_members(&args.key)).await?;
    let members = &answer.value;
    let lines: Vec<String> = members.iter().map(|member| one_line(member)).collect();
    let value = members.iter().map(|member| json_bytes(member)).collect();
    let shown = Shown::new(lines.join("\n"), value).absent_when(members.is_empty());
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn set_contains(client: &Client, args: &MembersArgs) -> Result<ExitCode, CliError> {
    let answer = ask(client, &args.request, &args.key, Op::SetContains { members: args.members.clone() }).await?;
    let Reply::Bools(each) = &answer.value else { return Err(unexpected(&answer.value)) };
    let line = |(member, there): (&Bytes, &bool)| match (args.members.len(), there) {
        (1, true) => "yes".to_owned(),
        (1, false) => "no".to_owned(),
        (_, there) => format!("{}: {}", one_line(member), if *there { "yes" } else { "no" }),
    };
    let lines: Vec<String> = args.members.iter().zip(each).map(line).collect();
    let shown = Shown::new(lines.join("\n"), json!(each)).absent_when(!each.iter().all(|there| *there));
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn hash_set(client: &Client, args: &HsetArgs) -> Result<ExitCode, CliError> {
    let fields: Vec<_> = args.pairs.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    let distinct = fields.iter().map(|(field, _)| field).collect::<HashSet<_>>().len() as i64;
    let op = Op::HashSet { fields, absent_only: args.if_absent };
    let answer = ask(client, &args.request, &args.key, op).await?;
    let Reply::Integer(count) = answer.value else { return Err(unexpected(&answer.value)) };
    let left = if args.if_absent { distinct - count } else { 0 };
    let message = match left {
        0 => format!("written, {count} new"),
        left => format!("{count} written, {left} left as they were"),
    };
    show(client, &args.request, &args.key, false, &answer, Shown::new(message, json!(count)).absent_when(left > 0))
}

async fn hash_get(client: &Client, args: &FieldsArgs) -> Result<ExitCode, CliError> {
    let answer = ask(client, &args.request, &args.key, Op::HashGet { fields: args.fields.clone() }).await?;
    let Reply::Values(values) = &answer.value else { return Err(unexpected(&answer.value)) };
    let json = values.iter().map(|value| value.as_deref().map_or(Value::Null, json_bytes)).collect();
    let shown = match &values[..] {
        [None] => Shown::absent(),
        [Some(value)] => Shown::new(text(value), json),
        several => {
            let row = |(field, value): (&Bytes, &Option<Bytes>)| {
                vec![one_line(field), value.as_deref().map_or_else(|| "(not there)".into(), one_line)]
            };
            let rows: Vec<_> = args.fields.iter().zip(several).map(row).collect();
            Shown::new(columns(&rows).trim_end(), json).absent_when(several.iter().any(Option::is_none))
        }
    };
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn hash_all(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let answer = prove(client.hash_all(&args.key)).await?;
    let pairs = &answer.value;
    let rows: Vec<_> = pairs.iter().map(|(field, value)| vec![one_line(field), one_line(value)]).collect();
    let value = pairs.iter().map(|(field, value)| json!([json_bytes(field), json_bytes(value)])).collect();
    let shown = Shown::new(columns(&rows).trim_end(), value).absent_when(pairs.is_empty());
    show(client, &args.request, &args.key, true, &answer, shown)
}

async fn siblings(client: &Client, request: &RequestArgs, key: &Bytes, op: Op) -> Result<ExitCode, CliError> {
    let answer = ask(client, request, key, op).await?;
    let Reply::Siblings { values, context } = &answer.value else { return Err(unexpected(&answer.value)) };
    let context = render::hexadecimal(context);
    let mut lines: Vec<String> = values.iter().map(|value| one_line(value)).collect();
    lines.push(format!("context {context}"));
    let each: Vec<Value> = values.iter().map(|value| json_bytes(value)).collect();
    let shown = Shown::new(lines.join("\n"), json!({ "values": each, "context": context }));
    show(client, request, key, answer.op_id.is_none(), &answer, shown.absent_when(values.is_empty()))
}

async fn flag(client: &Client, args: &FlagArgs) -> Result<ExitCode, CliError> {
    let op = match args.state {
        None => Op::FlagGet,
        Some(state) => Op::FlagSet { on: state == FlagState::On },
    };
    let answer = ask(client, &args.request, &args.key, op).await?;
    let Reply::Bool(is) = answer.value else { return Err(unexpected(&answer.value)) };
    let word = |on: bool| if on { "on" } else { "off" };
    let message = match args.state {
        None => word(is).to_owned(),
        Some(state) => format!("{} (was {})", word(state == FlagState::On), word(is)),
    };
    show(client, &args.request, &args.key, args.state.is_none(), &answer, Shown::new(message, json!(is)))
}

async fn whereabouts(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let (found, policy) = client.locate(&args.key).await?;
    let (mut rows, mut nodes) = (Vec::new(), Vec::new());
    for (_, name, zone, owner, up) in found.nodes {
        nodes.push(json!({ "node": name, "zone": zone, "owner": owner, "up": up }));
        let (part, up) = (if owner { "owner" } else { "stand-in" }, if up { "up" } else { "down" });
        rows.push(vec![name, part.to_owned(), format!("zone {zone}"), up.to_owned()]);
    }
    let (key, slot, partition, layout) = (json_bytes(&args.key), found.slot, found.partition, found.layout);
    let named = policy.as_ref().map_or(String::new(), |policy| format!("policy {}\n", render::policy(policy)));
    let text = || format!("slot {slot}, partition {partition}, layout {layout}\n{}{named}", columns(&rows));
    let json = || {
        let mut found = json!({ "key": key, "slot": slot, "partition": partition.0, "layout": layout, "nodes": nodes });
        policy.iter().for_each(|policy| found["policy"] = policy.name().into());
        found
    };
    emit(args.request.connect.output, text, json)?;
    Ok(ExitCode::SUCCESS)
}
