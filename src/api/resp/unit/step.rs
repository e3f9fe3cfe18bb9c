//! Prepares one command of a unit to run: finds its work, its keys and its guarantees.

use bytes::Bytes;

use super::order::{self, Leeway, Order, has_policy};
use super::runner::Isolation;
use super::script::{Invocation, add_plan_keys};
use crate::api::backend::Backend;
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::access::DEFERRED;
use crate::api::resp::client_state::{Client, Session};
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::{self, Resolved};
use crate::api::resp::flags::{ISOLATED, MOVABLE, TIMED, WRITE};
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::{Plan, RequestOptions, Scope};
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::api::resp::pubsub;
use crate::api::resp::scripts::CacheCommand;
use crate::api::resp::task::Task;
use crate::data::consistency::{Consistency, Level};
use crate::data::op::{Key, Op, Request};
use crate::data::terms::Terms;
use crate::host::member::Member;

/// The work of one command.
pub(super) enum Work {
    Plan(Plan),
    /// A plan that depends on the clock, its command, and the time at which it was made.
    Timed(Plan, Box<Resolved>, u64),
    /// A key scan, and the keys that it covers.
    Scan(Plan, Scope),
    /// A command of several requests, such as `RENAME` or `LMOVE`, and the keys whose locks it holds. If it comes with a script, it
    /// tries that first.
    Isolated(Plan, Vec<Key>, Option<Box<Invocation>>),
    /// A `PUBLISH`, `SPUBLISH` or `PUBSUB`, which waits for the other members.
    Publish(pubsub::request::Request),
    Script(Box<Invocation>),
    Cache(CacheCommand),
    Watch,
}

/// One command that is ready to run.
pub(super) struct ReadyCommand {
    pub work: Work,
    pub terms: RequestOptions,
    pub guarantees: Guarantees,
    /// The distinct keys that the command names.
    pub keys: Vec<Key>,
    /// The command's own order. It is decided only outside a serial transaction.
    pub order: Order,
    leeway: Leeway,
    /// The command's error if it turns out not to be serial.
    unless_serial: Option<Refusal>,
}

impl ReadyCommand {
    /// Builds a command's task and returns its step.
    pub fn prepare(
        resolved: &Resolved,
        guarantees: Guarantees,
        session: &mut Session,
        server: &Server,
        backend: &DynBackend,
    ) -> Result<Self, ErrorReply> {
        let (name, arguments) = (resolved.name(), resolved.arguments());
        let planned_ms = backend.wall_ms();
        let (task, terms) = dispatch::task(resolved, session, server, backend)?;
        let (namespace, mut keys) = (session.client.namespace(), Vec::new());
        if let Task::Plan(plan) | Task::Blocking(_, plan) | Task::Watch(plan) = &task {
            add_plan_keys(plan, namespace, &mut keys);
            keys.sort_unstable();
            keys.dedup();
        }
        let work = match task {
            Task::Plan(plan) | Task::Blocking(_, plan) if resolved.command.has(ISOLATED) && !keys.is_empty() => {
                Work::Isolated(plan, keys.clone(), None)
            }
            Task::Plan(plan @ Plan::One(..)) if counts_from_now(resolved) => {
                Work::Timed(plan, Box::new(resolved.clone()), planned_ms)
            }
            Task::Plan(plan @ Plan::Walk(_)) => {
                Work::Scan(plan, Scope { needs_majority: guarantees.is_bounded(), ..session.client.scope() })
            }
            Task::Plan(plan) | Task::Blocking(_, plan) | Task::Info { plan, .. } => Work::Plan(plan),
            Task::Wait { known, .. } => Work::Plan(Plan::Now(Frame::unsigned(known as u64))),
            Task::Script => {
                let invocation = Invocation::new(name, arguments, terms, session, server)?;
                keys.clone_from(&invocation.declared);
                Work::Script(Box::new(invocation))
            }
            Task::Cache(command) => Work::Cache(command),
            Task::Watch(_) => Work::Watch,
            Task::Publish(request) => Work::Publish(request),
            Task::Deferred(_) => return Err(DEFERRED.into()),
            Task::Subscribe(..) | Task::Flush(_) | Task::Changes(_) => {
                let name = name.to_ascii_uppercase();
                return Err(format!("ERR {name} is not allowed in a transaction or script: send it on its own").into());
            }
        };
        let (leeway, unless_serial) = match &work {
            Work::Watch | Work::Script(_) => (Leeway::None, None),
            _ if resolved.is_read() => (Leeway::Read, None),
            Work::Plan(Plan::Many(many)) if many.later.is_empty() => (Leeway::Divisible, None),
            _ => (Leeway::None, resolved.error_unless_serial()),
        };
        Ok(Self { work, terms, guarantees, keys, order: Order::Eventual, leeway, unless_serial })
    }

    /// Returns the step of a transaction's command that has failed by itself.
    pub fn refused(refusal: Refusal, terms: RequestOptions) -> Self {
        Self {
            work: Work::Plan(Plan::Now(Frame::Error(refusal))),
            terms,
            guarantees: Guarantees::default(),
            keys: Vec::new(),
            order: Order::Eventual,
            leeway: Leeway::None,
            unless_serial: None,
        }
    }

    /// Makes the command serial if it names a key with a serial watch, and fresh if it names any watched key. A read could
    /// otherwise miss a write from before the `WATCH`, and `EXEC` would accept a decision that rests on a stale value.
    pub fn follow_watches(&mut self, client: &Client, backend: &DynBackend) {
        let connection = &client.state.guarantees;
        if !connection.is_used() || self.guarantees.serial == Some(true) {
            return;
        }
        let watches = connection.watches();
        if self.keys.iter().any(|key| watches.contains(key)) {
            self.guarantees.max_age_ms = self.guarantees.max_age_ms.and(Some(0));
            self.guarantees = std::mem::take(&mut self.guarantees).without_policy_age();
        }
        let mut watched = self.keys.iter().filter(|key| watches.is_serial(key)).peekable();
        if watched.peek().is_some() {
            self.guarantees.serial = watched.any(|key| !has_policy(backend, key)).then_some(true);
            self.guarantees.max_age_ms = self.guarantees.max_age_ms.filter(|_| self.guarantees.serial.is_none());
        }
    }

    /// Decides the order of a command that is not part of a serial transaction.
    pub fn decide_order(&mut self, backend: &DynBackend) -> Result<(), ErrorReply> {
        self.order = order::decide(&self.keys, |key| has_policy(backend, key), &self.guarantees, self.leeway)?;
        self.unless_serial.take().filter(|_| self.order != Order::Serial).map_or(Ok(()), |text| Err(text.into()))
    }

    /// Takes the levels of the key's policy if they are a local quorum, so that the command can share a bundle's round trip.
    pub fn adopt_local_quorum(&mut self, backend: &DynBackend) {
        let (Work::Plan(Plan::One(key, ..)) | Work::Timed(Plan::One(key, ..), ..)) = &self.work else { return };
        let Some(node) = backend.member().filter(|node| node.has_policies()) else { return };
        if self.order != Order::Eventual
            || !node.levels_of(key, self.terms.consistency, self.guarantees.own).0.stays_in_zone()
        {
            return;
        }
        let mut read = Request { consistency: self.terms.consistency, ..Request::new(key.clone(), Op::Exists) };
        let mut terms = Terms::default();
        node.complete(&mut read, &mut terms, self.guarantees.own);
        // A bundle would ignore the policy's maximum age.
        if terms.max_age_ms.is_none() {
            self.terms.consistency = read.consistency;
        }
    }

    /// Returns the consistency and the fallback level of the command's request on its first key.
    pub fn levels(&self, backend: &DynBackend) -> (Consistency, Option<Level>) {
        let (asked, own) = (self.terms.consistency, self.guarantees.own);
        let is_open = |node: &&dyn Member| node.has_policies() || node.fallback().or(own.fallback.value()).is_some();
        let open = backend.member().filter(is_open).zip(self.keys.first());
        open.map_or((asked, None), |(node, key)| node.levels_of(key, asked, own))
    }

    /// Returns the isolation that the command needs, unless a transaction provides one.
    pub fn isolation(&self) -> Option<Isolation> {
        match &self.work {
            _ if self.order == Order::Serial => Some(Isolation::of(&self.keys, true, &self.guarantees)),
            Work::Script(_) => Some(Isolation::Locks(self.keys.clone())),
            Work::Isolated(_, held, _) => Some(Isolation::Locks(held.clone())),
            _ => None,
        }
    }
}

/// Returns the guarantees of a command that inherits from its connection or transaction. An inherited `MAXAGE` or
/// `SERIAL no` concerns only reads.
pub(in crate::api::resp) fn guarantees_of(
    resolved: &Resolved,
    mut inherited: Guarantees,
    client: &Client,
) -> Result<Guarantees, Refusal> {
    inherited.own = resolved.own.or(inherited.own);
    if resolved.command.has(WRITE) && !resolved.is_read() {
        inherited = inherited.without_policy_age();
    }
    if !resolved.is_read() {
        inherited.serial = inherited.serial.filter(|is_serial| *is_serial);
        inherited.max_age_ms = inherited.max_age_ms.filter(|_| !resolved.command.has(WRITE));
    }
    inherited.with(resolved.overrides.as_deref(), &client.state.guarantees)
}

/// Returns true if a command may have guarantees, and so must run as a step. This check runs for every command.
#[inline]
pub(super) fn may_have_guarantees<B: Backend>(resolved: &Resolved, client: &Client, backend: &B) -> bool {
    if resolved.has_terms() || client.state.guarantees.is_used() {
        return resolved.uses_keys() || resolved.lists_keys();
    }
    backend.member().is_some_and(|node| {
        node.fallback().is_some() && resolved.uses_keys()
            || node.has_policies() && may_have_policy(resolved, client, node)
    })
}

#[inline(never)]
fn may_have_policy(resolved: &Resolved, client: &Client, node: &dyn Member) -> bool {
    let (command, namespace) = (resolved.command, client.namespace());
    let mut keys = resolved.arguments().iter().enumerate().filter(|(at, _)| command.is_key(*at));
    // Only the plan shows movable keys, and the database that `COPY` writes to.
    let is_unknown = command.has(MOVABLE) || command.name == "copy";
    resolved.uses_keys()
        && (is_unknown || keys.any(|(_, bytes)| node.policy_of(&Key { namespace, bytes: bytes.clone() }).is_some()))
}

/// Returns true if the command sets or reports a TTL, and not an absolute expiry.
fn counts_from_now(resolved: &Resolved) -> bool {
    let first_option = match resolved.name() {
        "set" => 3,
        "getex" => 2,
        _ => usize::MAX,
    };
    let is_absolute = |option: &Bytes| option.eq_ignore_ascii_case(b"exat") || option.eq_ignore_ascii_case(b"pxat");
    resolved.command.has(TIMED) && !resolved.arguments().iter().skip(first_option).any(is_absolute)
}
