//! The public items of `tidewater::api` that commit 6b03212 has and commit 428aa42 lacks.

mod backend {
    use tidewater::api::backend::Backend;
    signatures! {
        [S: Backend] S::stores_replies(&S) -> bool;
    }
}
