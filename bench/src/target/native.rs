//! The target for Tidewater's native QUIC client, which routes to an owner, retries with the same operation ID and
//! returns receipts.

use bytes::Bytes;
use futures_util::future::join_all;
use tidewater::data::consistency::{Ack, Consistency, Level, Receipt};
use tidewater::data::decimal::Decimal;
use tidewater::data::id::{NodeId, Partition, mix64};
use tidewater::data::op::{Condition, Op, Outcome as Effect, Reply, RequestError, SetExpiry};
use tidewater::{Client, ClientError};

use super::{Answer, Call, ReceiptSummary, Refusal, Response, Target, Verb};
use crate::check::freshness::Guarantees;
use crate::load::values::{Name, Seen, Value, write_number};

/// One worker's native target. Workers on the same thread may share a client's connections.
pub struct Native {
    client: Client,
    read_all: Client,
    partitions: u16,
    /// The node for each bit of a receipt's node sets.
    members: Vec<NodeId>,
}

impl Native {
    pub fn new(client: &Client, consistency: Consistency) -> Self {
        let all = Consistency { read: Level::All, ..consistency };
        let layout = client.layout().0;
        let members = layout.members.iter().map(|member| member.id).collect();
        let partitions = layout.partitions.max(1);
        Self { client: client.with(consistency), read_all: client.with(all), partitions, members }
    }

    /// Numbers the nodes in receipts by their place in `names`, instead of their place in the present layout.
    pub fn numbering(self, names: &[String]) -> Self {
        Self { members: names.iter().map(|name| NodeId::from_name(name)).collect(), ..self }
    }

    /// Asks for `guarantees` in every call. Each target has a session of its own.
    pub(crate) fn with_guarantees(client: &Client, consistency: Consistency, guarantees: Guarantees) -> Self {
        let mut target = Self::new(&if guarantees.serial { client.serial() } else { client.clone() }, consistency);
        if guarantees.session {
            target.client = target.client.session().with(consistency);
        }
        if let Some(age) = guarantees.max_age {
            target.client = target.client.max_age(age);
        }
        target.client = target.client.fallback(guarantees.fallback);
        target
    }

    async fn ask_one(&self, call: &Call) -> Answer {
        if call.verb == Verb::Scan { self.scan(call).await } else { ask(&self.client, call, &self.members).await }
    }

    async fn scan(&self, call: &Call) -> Answer {
        let partition = Partition((call.number % u32::from(self.partitions)) as u16);
        // Start at a random position, as YCSB does. The partitions' first keys alone would fit in any cache.
        match self.client.scan_page(partition, Some(mix64(call.number.into())), call.part).await {
            Ok(page) => {
                let keys = page.keys.iter().filter_map(|(key, _)| Name::parse(call.value.run, &key.bytes));
                Answer::plain(Ok(Response::Keys(keys.collect())))
            }
            Err(error) => Answer::plain(Err(refusal(&error))),
        }
    }
}

impl Target for Native {
    async fn call(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
        match calls {
            [call] => answers.push(self.ask_one(call).await),
            calls => answers.extend(join_all(calls.iter().map(|call| self.ask_one(call))).await),
        }
    }

    async fn call_all(&mut self, calls: &[Call], answers: &mut Vec<Answer>) {
        answers.extend(join_all(calls.iter().map(|call| ask(&self.read_all, call, &self.members))).await);
    }
}

async fn ask(client: &Client, call: &Call, members: &[NodeId]) -> Answer {
    match client.request(call.key.as_bytes(), op(call)).await {
        Ok(answer) => {
            let receipt = Some(backing(&answer.receipt, members));
            Answer { told: told(call, answer.value), receipt, sent_once: answer.attempts <= 1 }
        }
        Err(error) => Answer::plain(Err(refusal(&error))),
    }
}

fn backing(receipt: &Receipt, members: &[NodeId]) -> ReceiptSummary {
    let place = |ack: &Ack| members.iter().take(64).position(|member| *member == ack.node);
    let bits = |counts: fn(&Ack) -> bool| {
        receipt.acks.iter().filter(|ack| counts(ack)).filter_map(place).fold(0, |nodes, at| nodes | 1 << at)
    };
    ReceiptSummary {
        owners: receipt.owners() as u8,
        stand_ins: receipt.stand_ins() as u8,
        nodes: bits(|_| true),
        owner_nodes: bits(|ack| ack.stand_in_for.is_none()),
        disagreed: !receipt.disagreed.is_empty(),
        repaired: !receipt.repaired.is_empty(),
        doubted: receipt.doubted,
    }
}

fn op(call: &Call) -> Op {
    let part = || {
        let mut digits = [0; 10];
        let length = write_number(&mut digits, call.part);
        Bytes::copy_from_slice(&digits[..length])
    };
    let value = || {
        let mut bytes = Vec::with_capacity(call.value.length as usize);
        call.value.write(&mut bytes);
        Bytes::from(bytes)
    };
    let one = || Decimal::from_integer(1);
    match call.verb {
        Verb::Get | Verb::GetCounter | Verb::Scan => Op::Get,
        Verb::Set => Op::Set { value: value(), expiry: SetExpiry::Never, condition: Condition::Always, old: false },
        Verb::Delete => Op::Delete,
        Verb::Increment => Op::Increment { by: one(), integer: true },
        Verb::Add => Op::SetAdd { members: vec![part()] },
        Verb::Remove => Op::SetRemove { members: vec![part()] },
        Verb::Members => Op::SetMembers,
        Verb::Contains => Op::SetContains { members: vec![part()] },
        Verb::SetField => Op::HashSet { fields: vec![(part(), value())], absent_only: false },
        Verb::GetField | Verb::GetFieldCounter => Op::HashGet { fields: vec![part()] },
        Verb::IncrementField => Op::HashIncrement { field: part(), by: one(), integer: true },
        Verb::Siblings => Op::SiblingsGet,
        Verb::PutSibling => Op::SiblingsPut { value: value(), context: call.context.clone() },
    }
}

fn told(call: &Call, reply: Reply) -> Result<Response, Refusal> {
    let seen = |bytes: &Option<Bytes>| seen(call, bytes.as_deref());
    Ok(match (call.verb, reply) {
        (Verb::Get, Reply::Value(bytes)) => Response::Value(seen(&bytes)),
        (Verb::GetField, Reply::Values(each)) => Response::Value(seen(each.first().unwrap_or(&None))),
        (Verb::GetCounter, Reply::Value(bytes)) => Response::Sum(sum(bytes.as_deref())),
        (Verb::GetFieldCounter, Reply::Values(each)) => Response::Sum(sum(each.first().and_then(Option::as_deref))),
        (Verb::Members, Reply::Members(members)) => {
            let numbers: Vec<u32> = members.iter().filter_map(|member| number(member)).collect();
            let foreign = numbers.len() < members.len();
            Response::Members(numbers, foreign)
        }
        (Verb::Contains, Reply::Bools(each)) => Response::There(each.first().copied().unwrap_or(false)),
        (Verb::Remove, Reply::Integer(count)) => Response::There(count > 0),
        (Verb::Siblings | Verb::PutSibling, Reply::Siblings { values, context }) => {
            Response::Siblings(values.iter().map(|value| seen(&Some(value.clone()))).collect(), context)
        }
        (verb, _) if !verb.is_read() => Response::Done,
        _ => return Err(Refusal { why: "an answer that does not fit", may_have_happened: false }),
    })
}

/// Identifies the value read from a string or a map field.
pub(super) fn seen(call: &Call, bytes: Option<&[u8]>) -> Seen {
    bytes.map_or(Seen::Nothing, |bytes| Value::parse(call.value.run, call.value.item, bytes))
}

/// Parses a counter's value. An absent counter is 0, and a non-numeric one is -1, which the checker rejects.
pub(super) fn sum(bytes: Option<&[u8]>) -> i64 {
    let text = bytes.map_or(Ok("0"), std::str::from_utf8);
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(-1)
}

pub(super) fn number(bytes: &[u8]) -> Option<u32> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

fn refusal(error: &ClientError) -> Refusal {
    let why = match error {
        ClientError::Refused { error, .. } => match error {
            _ if error.lacks_replicas() => "not enough owners",
            _ if error.is_unanswered() => "timeout",
            RequestError::Overloaded(_) => "overloaded",
            RequestError::StoreFailed { .. } => "store failed",
            RequestError::ClockAhead { .. } => "clock ahead",
            RequestError::Disconnected { .. } => "disconnected",
            RequestError::Stopping { .. } => "stopping",
            RequestError::OutOfService { .. } => "out of service",
            RequestError::OpIdExpired { .. } => "operation id expired",
            RequestError::TooManySiblings { .. } => "too many siblings",
            RequestError::BadConsistency(_) | RequestError::BadSession(_) | RequestError::Conflict(_) => {
                "impossible consistency"
            }
            _ => "refused",
        },
        ClientError::NoAnswer { .. } => "no answer in time",
        ClientError::NoSeed { .. } => "no node answered",
        _ => "an answer that does not fit",
    };
    Refusal { why, may_have_happened: error.outcome() == Effect::Unknown }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_summary_identifies_owners_and_repairs() {
        let members = [3, 5, 7, 9].map(NodeId);
        let ack = |node, stand_in_for| Ack { node, zone: 0, stand_in_for, fsynced: false };
        let acks = vec![ack(members[0], None), ack(members[3], Some(members[1]))];
        let written = backing(&Receipt { acks, ..Receipt::default() }, &members);
        assert_eq!((written.owners, written.stand_ins), (1, 1));
        assert_eq!((written.nodes, written.owner_nodes, written.repaired), (0b1001, 0b0001, false));
        let lacking = vec![members[2]];
        let read = backing(&Receipt { disagreed: lacking.clone(), repaired: lacking, ..Receipt::default() }, &members);
        assert!(read.disagreed && read.repaired);
    }
}
