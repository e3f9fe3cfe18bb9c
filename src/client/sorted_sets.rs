//! The client's calls for sorted sets and HyperLogLogs.

use super::{Answer, Client, ClientError, Page, boolean, copy, expect, integer, list};
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::op::{Op, Reply};
use crate::data::sorted::{self, Range, ScoreRule, Scored, Selection, SortedOp};
use crate::data::types::Type;

impl Client {
    /// Returns every data type that the key holds, in the order of [`Type`]. Concurrent writes can leave several.
    pub async fn types(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<Type>>, ClientError> {
        decode(self.request(key, Op::Kinds).await?, "types", Type::of_reply)
    }

    /// Adds members to a sorted set, or replaces their scores. Returns the number of new members.
    pub async fn add_to_sorted_set(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = (impl AsRef<[u8]>, f64)>,
    ) -> Result<Answer<i64>, ClientError> {
        let members = members.into_iter().map(|(member, score)| (copy(member), score)).collect();
        let op = SortedOp::Add { members, rule: ScoreRule::ALWAYS, counts_changes: false };
        integer(self.request(key, op.into()).await?)
    }

    /// Writes the scores that `rule` allows. Returns the number of members that are new or have a new score. The rule
    /// is best effort: writers on two sides of a partition may both find that it holds.
    pub async fn add_to_sorted_set_if(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = (impl AsRef<[u8]>, f64)>,
        rule: ScoreRule,
    ) -> Result<Answer<i64>, ClientError> {
        let members = members.into_iter().map(|(member, score)| (copy(member), score)).collect();
        integer(self.request(key, SortedOp::Add { members, rule, counts_changes: true }.into()).await?)
    }

    /// Adds `by` to a member's score; an absent member starts at 0. Returns the new score as the coordinator sees it,
    /// which may omit concurrent increments.
    pub async fn increment_score(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
        by: f64,
    ) -> Result<Answer<f64>, ClientError> {
        let op = SortedOp::Increment { member: copy(member), by, rule: ScoreRule::ALWAYS };
        decode(self.request(key, op.into()).await?, "a score", |reply| sorted::scores_of(reply)?.pop()?)
    }

    /// Removes members from a sorted set; a concurrent add wins. Returns the number of members that were present.
    pub async fn remove_from_sorted_set(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, SortedOp::Remove { members: list(members) }.into()).await?)
    }

    /// Returns the score of each of `members` in order, or `None` for a member that is absent.
    pub async fn scores(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<Vec<Option<f64>>>, ClientError> {
        let op = SortedOp::Scores { members: list(members) };
        decode(self.request(key, op.into()).await?, "scores", sorted::scores_of)
    }

    /// Returns the selected members with their scores, at most 100,000. The cost depends on the number of members that
    /// are returned or skipped, not on the size of the set.
    pub async fn sorted_range(
        &self,
        key: impl AsRef<[u8]>,
        selection: Selection,
    ) -> Result<Answer<Vec<Scored>>, ClientError> {
        decode(self.request(key, SortedOp::Range { selection }.into()).await?, "members", sorted::members_of)
    }

    /// Removes the selected members and returns them. Both sides of a partition may remove the same member.
    pub async fn remove_sorted_range(
        &self,
        key: impl AsRef<[u8]>,
        selection: Selection,
    ) -> Result<Answer<Vec<Scored>>, ClientError> {
        let op = SortedOp::RemoveRange { selection, returns: true };
        decode(self.request(key, op.into()).await?, "members", sorted::members_of)
    }

    /// Returns the number of members in `range`. The cost grows with that number.
    pub async fn sorted_count(&self, key: impl AsRef<[u8]>, range: Range) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, SortedOp::Count { range }.into()).await?)
    }

    /// Returns a member's rank and score, or `None` if the member is absent. Rank 0 has the lowest score, or the
    /// highest if `reverse` is set. The cost grows with the rank.
    pub async fn rank(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
        reverse: bool,
    ) -> Result<Answer<Option<(u64, f64)>>, ClientError> {
        let op = SortedOp::Rank { member: copy(member), reverse };
        decode(self.request(key, op.into()).await?, "a rank", sorted::rank_of)
    }

    /// Returns one page of about `limit` members in no particular order, like [`Client::set_page`].
    pub async fn sorted_page(
        &self,
        key: impl AsRef<[u8]>,
        from: u64,
        limit: u32,
    ) -> Result<Answer<Page<Scored>>, ClientError> {
        let answer = self.request(key, SortedOp::Page { from, limit }.into()).await?;
        decode(answer, "a page of members", |reply| sorted::page_of(reply).map(|(items, next)| Page { items, next }))
    }

    /// Adds elements to a HyperLogLog. Returns true if the key changed.
    pub async fn add_to_hyperloglog(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<bool>, ClientError> {
        let sketch = Sketch::of(elements);
        self.merge_into_hyperloglog(key, &sketch).await
    }

    /// Adds the elements of `sketch` to a HyperLogLog. Returns true if the key changed.
    pub async fn merge_into_hyperloglog(
        &self,
        key: impl AsRef<[u8]>,
        sketch: &Sketch,
    ) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, SketchOp::Merge(sketch.clone()).into()).await?)
    }

    /// Estimates the number of distinct elements that were added to a HyperLogLog.
    pub async fn count_distinct(&self, key: impl AsRef<[u8]>) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, SketchOp::Count.into()).await?)
    }

    /// Returns the registers of a HyperLogLog, or `None` if the key does not exist.
    pub async fn hyperloglog(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Sketch>>, ClientError> {
        decode(self.request(key, SketchOp::Registers.into()).await?, "registers", |reply| match reply {
            Reply::Value(None) => Some(None),
            reply => Sketch::of_reply(reply).map(Some),
        })
    }
}

/// Decodes a reply with `read`, which returns `None` if the reply is not the `wanted` one.
pub(super) fn decode<T>(
    answer: Answer<Reply>,
    wanted: &'static str,
    read: impl FnOnce(&Reply) -> Option<T>,
) -> Result<Answer<T>, ClientError> {
    expect(answer, wanted, |reply| read(&reply).ok_or(reply))
}
