//! The public items of the crate root that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::{admin as _, devcluster as _};
}
