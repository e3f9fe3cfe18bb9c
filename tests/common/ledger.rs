//! Records a load's writes, and checks that no write is lost, duplicated, resurrected or applied after a refusal.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::op::Outcome;
use tidewater::data::sorted::{self, Selection};

/// A write to one key. Values and members are numbers, and a member of a sorted set is also its own score.
#[derive(Clone, Copy, Debug)]
pub enum Write {
    Put(u32),
    Delete,
    Increment(u32),
    Add(u32),
    Remove(u32),
    AddSorted(u32),
    RemoveSorted(u32),
}

pub struct Entry {
    pub write: Write,
    /// The time from the first attempt to the last reply.
    pub during: Range<Instant>,
    pub result: Result<(), Outcome>,
}

#[derive(Default)]
pub struct Ledger {
    /// The writes of each key. Each string and each member has a single writer, so its writes are in order.
    pub(super) keys: BTreeMap<String, Vec<Entry>>,
    pub acknowledged: u64,
    /// The number of writes that the client library sent more than once.
    pub retried: u64,
    pub errors: Vec<String>,
}

impl Ledger {
    #[track_caller]
    pub fn assert_no_errors(&self) {
        assert!(
            self.errors.is_empty(),
            "{} errors: {:#?}",
            self.errors.len(),
            &self.errors[..self.errors.len().min(8)]
        );
    }

    /// Checks every key on all its owners, which must be in sync.
    pub async fn audit(&self, client: &Client) {
        self.audit_snapshot(client, Instant::now()..Instant::now()).await;
    }

    /// Like [`audit`](Self::audit), for a cluster that holds a snapshot from the period `taken`.
    pub async fn audit_snapshot(&self, client: &Client, taken: Range<Instant>) {
        let (client, taken) =
            (&client.with(Consistency { read: Level::All, owners_only: true, ..Consistency::default() }), &taken);
        let check = async |(key, entries): (&String, &Vec<Entry>)| {
            let (mut found, agree) = read(client, key, entries[0].write).await;
            for (member, allowed) in allowed_values(entries, taken) {
                let value = found.remove(&member);
                assert!(allowed.contains(&value), "{key}, member {member:?}: {value:?} is not among {allowed:?}");
            }
            assert!(found.is_empty(), "{key} has unexpected contents: {found:?}");
            // Each owner garbage-collects a tombstone in its own time, so their rows may differ.
            let removes =
                |entry: &Entry| matches!(entry.write, Write::Delete | Write::Remove(_) | Write::RemoveSorted(_));
            assert!(agree || entries.iter().any(removes), "the owners of {key} disagree");
        };
        stream::iter(&self.keys).for_each_concurrent(64, check).await;
    }
}

/// A member of a collection, or `None` for the value of a string or counter.
type Member = Option<u32>;

/// Returns the values that each member of a key may have in a snapshot. The value `None` means that it is absent.
fn allowed_values(entries: &[Entry], taken: &Range<Instant>) -> BTreeMap<Member, Vec<Option<u32>>> {
    // The first value of a member is the result of the writes that the snapshot must hold.
    let (mut allowed, mut uncertain_sum) = (BTreeMap::<Member, Vec<Option<u32>>>::new(), 0);
    for entry in
        entries.iter().filter(|entry| entry.result != Err(Outcome::NotApplied) && entry.during.start <= taken.end)
    {
        let is_certain = entry.result.is_ok() && entry.during.end <= taken.start;
        let (member, value) = match entry.write {
            Write::Put(value) | Write::Increment(value) => (None, Some(value)),
            Write::Delete => (None, None),
            Write::Add(member) | Write::AddSorted(member) => (Some(member), Some(member)),
            Write::Remove(member) | Write::RemoveSorted(member) => (Some(member), None),
        };
        let values = allowed.entry(member).or_insert(vec![None]);
        match (entry.write, is_certain) {
            (Write::Increment(by), true) => *values[0].get_or_insert(0) += by,
            (Write::Increment(by), false) => uncertain_sum += by,
            (_, true) => values[0] = value,
            (_, false) => values.push(value),
        }
    }
    if let Some(values) = allowed.get_mut(&None) {
        let least = values[0].unwrap_or(0);
        values.extend((least + 1..=least + uncertain_sum).map(Some));
    }
    allowed
}

/// Reads a key of the type that `write` creates. Returns the value of each member, and true if the owners agree.
async fn read(client: &Client, key: &str, write: Write) -> (BTreeMap<Member, u32>, bool) {
    let number = |bytes: &[u8]| String::from_utf8_lossy(bytes).parse::<u32>().expect(key);
    let (found, receipt) = match write {
        Write::Put(_) | Write::Delete | Write::Increment(_) => {
            let answer = client.get(key).await.expect(key);
            (answer.value.iter().map(|value| (None, number(value))).collect(), answer.receipt)
        }
        Write::Add(_) | Write::Remove(_) => {
            let answer = client.set_members(key).await.expect(key);
            (answer.value.iter().map(|member| (Some(number(member)), number(member))).collect(), answer.receipt)
        }
        // A range is read from the index by score, so this checks the index as well as the members.
        Write::AddSorted(_) | Write::RemoveSorted(_) => {
            let answer = client.sorted_range(key, Selection::new(sorted::Range::ALL)).await.expect(key);
            let scores =
                answer.value.iter().map(|(member, score)| (Some(number(member)), number(score.to_string().as_bytes())));
            (scores.collect(), answer.receipt)
        }
    };
    (found, receipt.disagreed.is_empty())
}
