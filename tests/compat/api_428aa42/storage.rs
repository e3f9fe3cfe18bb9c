//! The public items of `tidewater::storage` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use std::path::Path;
    use tidewater::storage::{EngineStats, FailStop, Space, Storage, StoreError};
    signatures! {
        [S: Storage] FailStop::new(S) -> FailStop<S>;
        [S: Storage] FailStop::fenced(&FailStop<S>) -> Option<String>;
        [S: Storage, A: Into<String>] FailStop::fence(&FailStop<S>, A);
        [S: Storage] FailStop::ensure_open(&FailStop<S>) -> Result<(), StoreError>;
        [S: Storage] FailStop::inner(&FailStop<S>) -> &S;
        [Own: Storage] Own::checkpoint(&Own, &Path) -> Result<(), StoreError>;
        [Own: Storage] Own::range_bytes(&Own, Space, &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<u64>, StoreError>;
        [Own: Storage] Own::engine_stats(&Own) -> Option<EngineStats>;
    }
}
