//! Decides whether a client's request is serial, and turns it into a command.

use super::command::{Command, Origin};
use super::{Serial, SerialContext};
use crate::data::attempt::Attempt;
use crate::data::op::{Condition, Op, Request, RequestError};
use crate::data::terms::{Terms, TermsError, UnitAction, UnitStep};
use crate::node::coordinator::{check_op_id, not_in_layout};
use crate::node::event::ClientRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::node::types::check_sizes;
use crate::ring::view::View;
use crate::storage::StoreError;
use crate::wire::serial::{Call, Task};

/// Returns true if the request is serial, either by its terms or by the policy of its key.
pub(crate) fn applies(request: &Request, terms: &Terms, view: &View) -> Result<bool, TermsError> {
    let (has_policy, in_plain_unit) = (view.is_serial(&request.key), request.action.is_some());
    let is_serial = terms.step.is_some() || terms.serial.unwrap_or(has_policy && !in_plain_unit);
    let is_plain_set = request.is_plain() && matches!(request.op, Op::Set { condition: Condition::Always, .. });
    let conflict = match terms {
        Terms { serial: Some(true), max_age_ms: Some(_), .. } => "SERIAL cannot be combined with MAXAGE",
        Terms { serial: Some(true), session: Some(_), .. } => "SERIAL cannot be combined with SESSION",
        Terms { max_age_ms: Some(_), .. } if !request.is_read() => "MAXAGE applies only to reads",
        Terms { if_equal: Some(_), .. } if !is_serial => "IFEQ needs SERIAL yes, or a serial policy for the key",
        Terms { if_equal: Some(_), .. } if !is_plain_set => "IFEQ applies only to a SET without NX or XX",
        _ if is_serial && in_plain_unit => "a serial command cannot be part of a plain transaction or script",
        _ if has_policy && !is_serial && !request.is_read() => "a policy requires writes to this key to be serial",
        _ => return Ok(is_serial),
    };
    Err(TermsError::Conflict(conflict.into()))
}

impl Serial {
    /// Starts a request for which [`applies`] is true.
    pub fn handle_request(&mut self, cx: &mut SerialContext, call: ClientRequest) -> Result<(), StoreError> {
        let ClientRequest { ticket, request, terms, sole } = call;
        let terms = terms.map(|terms| *terms).unwrap_or_default();
        let checked = check(cx, &request, &terms);
        let Terms { session, max_age_ms, if_equal, step, .. } = terms;
        cx.stats.add(if request.is_read() { "reads_total" } else { "writes_total" }, is_command(&step).into());
        cx.stats.add("requests_by_level_total/serial", is_command(&step).into());
        let may_repeat =
            request.op_id.is_some() && (request.remember || step.is_none() && !(sole && request.is_first_attempt()));
        let stores_reply = may_repeat && !request.is_read() && !cx.has_bug(InjectedBug::RepliesNotStored);
        let (partition, timeout_us) = (cx.view.partition_of(&request.key.bytes), request.timeout_us);
        let mut call = Box::new(Call { request, if_equal, stores_reply });
        // The leader finds every earlier attempt by itself.
        call.request.take_unknown_attempt();
        // Only this node can know that it has resent the write.
        if call.request.attempt == Attempt::Resent {
            call.request.attempt = Attempt::Unmarked;
        }
        let task = match step {
            Some(step) => Task::Step(call, step),
            None => Task::Single(call),
        };
        let origin = Origin::Client { ticket, session, reports_age: max_age_ms.is_some() };
        let command = Command::new(cx, origin, partition, task, timeout_us);
        if let Err(error) = checked {
            command.fail(cx, error);
            return Ok(());
        }
        // The host admits such a request only if the disk has room.
        if command.asks_for_room() {
            self.peers.set_room(cx.options.me, true, cx.now.mono_us);
        }
        self.survey_or_route(cx, command)
    }
}

fn is_command(step: &Option<UnitStep>) -> bool {
    step.as_ref().is_none_or(|step| step.action == UnitAction::Run)
}

fn check(cx: &SerialContext, request: &Request, terms: &Terms) -> Result<(), RequestError> {
    let (view, options) = (cx.view, cx.options);
    if !view.takes_requests(options.me) || !view.is_founded() {
        return Err(not_in_layout(view, options.me));
    }
    let size = request.key.bytes.len() as u64;
    if size > options.key_size_max {
        return Err(RequestError::KeyTooLarge { size, limit: options.key_size_max });
    }
    request.check_form()?;
    request.op.operation().check(options)?;
    if let (Op::Set { value, .. }, Some(expected)) = (&request.op, &terms.if_equal) {
        // Both strings must fit in one message.
        check_sizes([value.len() + expected.len()], options)?;
    }
    if let Some(UnitStep { action: UnitAction::Begin(watches), .. }) = &terms.step
        && watches.iter().any(|watch| view.partition_of(&watch.key.bytes) != view.partition_of(&request.key.bytes))
    {
        return Err(TermsError::Conflict("a watched key is in another slot than the transaction".into()).into());
    }
    request.consistency.check_zones(view.zone_names().len()).map_err(RequestError::BadConsistency)?;
    request.consistency.check(view.layout.replicas).map_err(RequestError::BadConsistency)?;
    check_op_id(options, request, cx.now.wall_ms)
}
