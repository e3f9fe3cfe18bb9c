//! The public items of `tidewater::storage` at commit 20b9660.

mod root {
    use crate::api::any;
    use bytes::Bytes;
    use std::sync::Arc;
    use tidewater::storage::{
        Batch, DataFolder, Fenced, FolderError, MAX_BATCH_BYTES, MemoryStore, Op, Overlay, SharedStorage, Space, Start,
        Storage, StoreError, prefix_end,
    };
    constants! {
        MAX_BATCH_BYTES: usize; Space::ALL: [Space; 4];
    }
    enums! {
        Op { Put { space: Space, key: Bytes, value: Bytes }, Delete { space: Space, key: Bytes }, DeleteRange {
            space: Space, from: Bytes, to: Bytes } };
        Space { Rows, Log, Hints, Meta };
        StoreError { Io { doing: &'static str, message: String }, Corrupt { doing: &'static str, message: String }, Full
            { doing: &'static str, message: String }, Fenced { cause: String }, Invalid { what: String } };
    }
    signatures! {
        Batch::new() -> Batch;
        Batch::with_capacity(usize) -> Batch;
        [A: Into<Bytes>, B: Into<Bytes>] Batch::put(&mut Batch, Space, A, B);
        [A: Into<Bytes>] Batch::delete(&mut Batch, Space, A);
        [A: Into<Bytes>, B: Into<Bytes>] Batch::delete_range(&mut Batch, Space, A, B);
        Batch::append(&mut Batch, &mut Batch);
        Batch::len(&Batch) -> usize;
        Batch::is_empty(&Batch) -> bool;
        Batch::bytes(&Batch) -> usize;
        Batch::clear(&mut Batch);
        Batch::ops(&Batch) -> std::slice::Iter<'_, Op>;
        std::convert::identity(Arc<dyn Storage + Send + Sync>) -> SharedStorage;
        Space::index(Space) -> usize;
        Space::name(Space) -> &'static str;
        [S: Storage] Storage::get(&S, Space, &[u8]) -> Result<Option<Bytes>, StoreError>;
        [S: Storage] Storage::scan(&S, Space, &[u8], &[u8], &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(),
            StoreError>;
        [S: Storage] Storage::commit(&S, &Batch, bool) -> Result<(), StoreError>;
        [S: Storage] Storage::commit_at_once(&S, &Batch) -> Result<bool, StoreError>;
        [S: Storage] Storage::sync(&S) -> Result<(), StoreError>;
        [S: Storage] Storage::flush(&S) -> Result<(), StoreError>;
        [S: Storage] Storage::check(&S) -> Result<(), StoreError>;
        [S: Storage] Storage::progress(&S) -> u64;
        [S: Storage] Storage::size_bytes(&S) -> u64;
        [S: Storage] Storage::free_bytes(&S) -> Option<u64>;
        [S: Storage] Storage::spare_bytes(&S) -> u64;
        StoreError::is_callers_mistake(&StoreError) -> bool;
        prefix_end(&[u8]) -> Option<Vec<u8>>;
        [S: Storage] Fenced::new(S) -> Fenced<S>;
        [S: Storage] Fenced::fenced(&Fenced<S>) -> Option<String>;
        [S: Storage, A: Into<String>] Fenced::fence(&Fenced<S>, A);
        [S: Storage] Fenced::ensure_open(&Fenced<S>) -> Result<(), StoreError>;
        [S: Storage] Fenced::inner(&Fenced<S>) -> &S;
        MemoryStore::new() -> MemoryStore;
        [S: Storage + ?Sized + 'static] Overlay::new(&'static S) -> Overlay<'static, S>;
        [S: Storage + ?Sized + 'static] Overlay::store(&Overlay<'static, S>) -> &'static S;
        [S: Storage + ?Sized + 'static] Overlay::get(&Overlay<'static, S>, Space, &[u8]) -> Result<Option<Bytes>,
            StoreError>;
        [S: Storage + ?Sized + 'static] Overlay::scan(&Overlay<'static, S>, Space, &[u8], &[u8], &mut dyn FnMut(&[u8],
            &[u8]) -> bool) -> Result<(), StoreError>;
        [S: Storage + ?Sized + 'static, A: Into<Bytes> + 'static, B: Into<Bytes> + 'static] Overlay::put(&mut
            Overlay<'static, S>, Space, A, B);
        [S: Storage + ?Sized + 'static, A: Into<Bytes> + 'static] Overlay::delete(&mut Overlay<'static, S>, Space, A);
        [S: Storage + ?Sized + 'static, A: Into<Bytes> + 'static, B: Into<Bytes> + 'static] Overlay::delete_range(&mut
            Overlay<'static, S>, Space, A, B);
        [S: Storage + ?Sized + 'static] Overlay::written(&Overlay<'static, S>, Space).item() -> (&[u8], Option<&[u8]>);
        [S: Storage + ?Sized + 'static] Overlay::deleted_ranges(&Overlay<'static, S>, Space).item() -> &[u8];
        [S: Storage + ?Sized + 'static] Overlay::touches(&Overlay<'static, S>, Space, &[u8]) -> bool;
        [S: Storage + ?Sized + 'static] Overlay::len(&Overlay<'static, S>) -> usize;
        [S: Storage + ?Sized + 'static] Overlay::is_empty(&Overlay<'static, S>) -> bool;
        [S: Storage + ?Sized + 'static] Overlay::bytes(&Overlay<'static, S>) -> usize;
        [S: Storage + ?Sized + 'static] Overlay::take_batch(&mut Overlay<'static, S>) -> Batch;
        [S: Storage + ?Sized + 'static] Overlay::into_batch(Overlay<'static, S>) -> Batch;
    }
    #[derive(Clone)]
    struct OwnStorage;
    impl Storage for OwnStorage {
        fn get(&self, _: Space, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            any()
        }
        fn scan(
            &self,
            _: Space,
            _: &[u8],
            _: &[u8],
            _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
        ) -> Result<(), StoreError> {
            any()
        }
        fn commit(&self, _: &Batch, _: bool) -> Result<(), StoreError> {
            any()
        }
        fn sync(&self) -> Result<(), StoreError> {
            any()
        }
        fn size_bytes(&self) -> u64 {
            any()
        }
    }
}

#[cfg(feature = "rocks")]
mod rocks {
    use std::path::Path;
    use tidewater::storage::{RocksOptions, RocksStore, StoreError};
    structs! {
        RocksOptions { memory_bytes: usize };
    }
    signatures! {
        RocksStore::open(&Path, RocksOptions) -> Result<RocksStore, StoreError>;
    }
}

mod folder {
    use std::path::{Path, PathBuf};
    use tidewater::data::id::Incarnation;
    use tidewater::storage::folder::{DataFolder, FORMAT, FolderError, Start};
    constants! {
        FORMAT: u64;
    }
    structs! {
        Start { clean: Option<Incarnation>, stopped_ms: u64, first: bool, starts: u64 };
    }
    enums! {
        FolderError { Io { doing: &'static str, path: PathBuf, message: String }, NotAFolder { path: PathBuf }, InUse {
            path: PathBuf, holder: String }, Foreign { path: PathBuf, found: String }, WrongNode { path: PathBuf,
            found: String, expected: String }, WrongCluster { path: PathBuf, found: String, expected: String },
            UnknownFormat { path: PathBuf, found: u64 }, OtherLayout { path: PathBuf, differences: String }, BadMarker {
            path: PathBuf, what: String }, BadName { what: &'static str, name: String } };
    }
    signatures! {
        DataFolder::open(&Path, &str, &str, &str) -> Result<(DataFolder, Start), FolderError>;
        DataFolder::path(&DataFolder) -> &Path;
        DataFolder::forget_layout(&Path, &str, &str) -> Result<(), FolderError>;
        DataFolder::store_in(&Path) -> PathBuf;
        DataFolder::store_path(&DataFolder) -> PathBuf;
        DataFolder::mark_clean(&DataFolder, Incarnation) -> Result<(), FolderError>;
    }
}

mod wipe {
    use std::path::Path;
    use tidewater::storage::folder::FolderError;
    use tidewater::storage::wipe::{Wiped, mark, settle};
    enums! {
        Wiped { Nothing, All, Refused };
    }
    signatures! {
        mark(&Path, &str) -> std::io::Result<()>;
        settle(&Path, &str, &str, bool) -> Result<Wiped, FolderError>;
    }
}
