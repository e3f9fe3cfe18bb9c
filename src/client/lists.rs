//! The client's calls for lists.

use bytes::Bytes;

use super::sorted_sets::decode;
use super::{Answer, Client, ClientError, ListPage, copy, expect, integer, list};
use crate::data::list::{End, ListOp, page_of, positions_of};
use crate::data::op::Reply;

impl Client {
    /// Pushes the elements onto one end of a list, one after another. Returns the new length as the coordinator sees it.
    pub async fn push_to_list(
        &self,
        key: impl AsRef<[u8]>,
        end: End,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<i64>, ClientError> {
        let op = ListOp::Push { end, values: list(elements), if_exists: false };
        integer(self.request(key, op.into()).await?)
    }

    /// Removes up to `count` elements from one end, and returns them with the outermost first. Unless the call is
    /// [serial](Client::serial), both sides of a network partition may pop the same element.
    pub async fn pop_from_list(
        &self,
        key: impl AsRef<[u8]>,
        end: End,
        count: u64,
    ) -> Result<Answer<Vec<Bytes>>, ClientError> {
        elements(self.request(key, ListOp::Pop { end, count }.into()).await?)
    }

    /// Returns the number of elements in a list.
    pub async fn list_length(&self, key: impl AsRef<[u8]>) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, ListOp::Length.into()).await?)
    }

    /// Returns the elements from `start` to `stop`, both included. Index 0 is the first element, and -1 the last. The
    /// range must fit in one reply; [`Client::list_page`] reads a list of any size.
    pub async fn list_range(
        &self,
        key: impl AsRef<[u8]>,
        start: i64,
        stop: i64,
    ) -> Result<Answer<Vec<Bytes>>, ClientError> {
        elements(self.request(key, ListOp::Range { start, stop }.into()).await?)
    }

    /// Returns up to `limit` elements or about 1 MiB, reading away from the end `from`. `after` is `None` for the first
    /// page, and then the previous page's [`next`](ListPage::next).
    pub async fn list_page(
        &self,
        key: impl AsRef<[u8]>,
        from: End,
        after: Option<Bytes>,
        limit: u32,
    ) -> Result<Answer<ListPage>, ClientError> {
        let answer = self.request(key, ListOp::Page { from, after, skip: 0, limit }.into()).await?;
        decode(answer, "a page of elements", |reply| {
            let (elements, next) = page_of(reply)?;
            Some(ListPage { elements: elements.into_iter().map(|element| element.value).collect(), next })
        })
    }

    /// Returns the index of the first element that equals `element`.
    pub async fn list_position(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<Option<u64>>, ClientError> {
        let op = ListOp::Positions { value: copy(element), rank: 1, count: 1, max_len: 0 };
        decode(self.request(key, op.into()).await?, "an index", |reply| Some(positions_of(reply)?.pop()))
    }

    /// Replaces the element at `index`, which counts from the right if it is negative. Fails if there is no such element.
    pub async fn set_list_element(
        &self,
        key: impl AsRef<[u8]>,
        index: i64,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<()>, ClientError> {
        Ok(self.request(key, ListOp::Set { index, value: copy(element) }.into()).await?.map(drop))
    }

    /// Inserts `element` on one `side` of the first element that equals `pivot`. Returns false if there is none.
    pub async fn insert_into_list(
        &self,
        key: impl AsRef<[u8]>,
        side: End,
        pivot: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<bool>, ClientError> {
        let op = ListOp::Insert { before: side == End::Left, pivot: copy(pivot), value: copy(element) };
        Ok(integer(self.request(key, op.into()).await?)?.map(|length| length > 0))
    }

    /// Removes the first `count` elements that equal `element`, the last `-count`, or all for 0. Returns their number.
    pub async fn remove_from_list(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
        element: impl AsRef<[u8]>,
    ) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, ListOp::Remove { count, value: copy(element) }.into()).await?)
    }

    /// Keeps only the elements that [`Client::list_range`] would return.
    pub async fn trim_list(&self, key: impl AsRef<[u8]>, start: i64, stop: i64) -> Result<Answer<()>, ClientError> {
        Ok(self.request(key, ListOp::Trim { start, stop }.into()).await?.map(drop))
    }
}

fn elements(answer: Answer<Reply>) -> Result<Answer<Vec<Bytes>>, ClientError> {
    expect(answer, "elements", |reply| if let Reply::Members(elements) = reply { Ok(elements) } else { Err(reply) })
}
