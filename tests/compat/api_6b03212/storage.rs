//! The public items of `tidewater::storage` that commit 6b03212 has and commit 428aa42 lacks.

mod root {
    use bytes::Bytes;
    use tidewater::storage::{Extent, SharedStorage, Space, Staging, Storage, StoreError, Tables};
    signatures! {
        [S: Staging] S::append(&mut S, u64, Bytes) -> Result<(), StoreError>;
        [S: Staging] S::discard(&mut S, u64);
        [S: Staging] S::build(&mut S, &[u64], &mut dyn FnMut() -> bool) -> Result<Tables, StoreError>;
        [S: Storage] S::scan_once(&S, Space, &[u8], &[u8], &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(),
            StoreError>;
        [S: Storage] S::is_cached(&S, &Extent) -> bool;
        [S: Storage] S::prefetch(&S, &Extent);
        [S: Storage] S::snapshot(&S) -> Option<SharedStorage>;
        [S: Storage] S::staging(&S) -> Box<dyn Staging>;
        [S: Storage] S::ingest(&S, Tables) -> Result<(), StoreError>;
    }
}
