//! The public items of `tidewater::storage` that commit 542bf59b has and commit 91e5e12c lacks.

mod root {
    use tidewater::storage::{Space, Storage, StoreError};
    signatures! {
        [S: Storage] S::scan_back(&S, Space, &[u8], &[u8], &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(),
            StoreError>;
    }
}
