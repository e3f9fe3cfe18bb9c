//! The `TYPE` option of `SCAN`. Key scans report lists, streams, sorted sets and HyperLogLogs as hashes, so the exact type of
//! such a key takes another request.

use bytes::Bytes;
use futures_util::future::join_all;

use crate::api::backend::Backend;
use crate::api::resp::limits::budget::Budget;
use crate::api::resp::plan::{Goal, KeyScan, RequestOptions};
use crate::data::op::{Key, Kind, Op, Request, RequestError};
use crate::data::types::Type;
use crate::wire::carriers::scan::unpack_count;

/// The maximum number of keys whose types are requested concurrently.
const LOOKUPS_AT_ONCE: usize = 64;

/// Returns the type that Redis would report for a key of type `exact`. Redis stores a HyperLogLog in a string.
pub(in crate::api::resp) fn in_redis(exact: Type) -> Type {
    if exact == Type::HyperLogLog { Type::String } else { exact }
}

/// Selects the keys of the type that a scan asks for.
pub(in crate::api::resp) struct TypeFilter<'a, B> {
    backend: &'a B,
    wanted: Option<Type>,
    terms: &'a RequestOptions,
    budget: &'a Budget,
}

impl<'a, B: Backend> TypeFilter<'a, B> {
    pub fn new(backend: &'a B, key_scan: &KeyScan, terms: &'a RequestOptions, budget: &'a Budget) -> Self {
        let packed = if let Goal::Page { count, .. } = key_scan.goal { unpack_count(count).1 } else { None };
        let wanted = packed.or(key_scan.kind.map(Type::from));
        Self { backend, wanted, terms, budget }
    }

    /// Returns the names of those `keys` that have the wanted type.
    pub async fn select(&self, keys: Vec<(Key, Kind)>) -> Result<Vec<Bytes>, RequestError> {
        let Some(wanted) = self.wanted else { return Ok(keys.into_iter().map(|(key, _)| key.bytes).collect()) };
        let mut selected = Vec::new();
        for chunk in keys.chunks(LOOKUPS_AT_ONCE) {
            let lookups: Vec<_> = chunk.iter().map(|(key, kind)| self.has_type(key, *kind, wanted)).collect();
            for ((key, _), has_type) in chunk.iter().zip(join_all(lookups).await) {
                selected.extend(has_type?.then(|| key.bytes.clone()));
            }
        }
        Ok(selected)
    }

    async fn has_type(&self, key: &Key, listed: Kind, wanted: Type) -> Result<bool, RequestError> {
        if listed != Kind::Hash || !matches!(wanted.kind(), Kind::String | Kind::Hash) {
            return Ok(Type::from(listed) == wanted);
        }
        let RequestOptions { consistency, timeout_us, .. } = *self.terms;
        let request = Request { consistency, timeout_us, ..Request::new(key.clone(), Op::Kind) };
        let reply = self.backend.submit(request, &self.budget.hung_up).await.result?;
        Ok(Type::of_reply(&reply).into_iter().flatten().map(in_redis).eq([wanted]))
    }
}
