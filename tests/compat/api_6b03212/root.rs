//! The public items of the crate root that commit 6b03212 has and commit 428aa42 lacks.

mod root {
    use tidewater::ErrorKind as _;
}
