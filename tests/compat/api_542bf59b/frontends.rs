//! The public items of `tidewater::api` that commit 542bf59b has and commit 91e5e12c lacks.

mod backend {
    use futures_util::future::BoxFuture;
    use tidewater::api::backend::Backend;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::op::{Key, RequestError, ScanPage, ScanRequest};
    signatures! {
        [S: Backend] S::scan_round(&S, Vec<ScanRequest>) -> BoxFuture<'_, Vec<Result<ScanPage, RequestError>>>;
        [S: Backend] S::has_version_9(&S) -> bool;
        [S: Backend] S::consistency_of(&S, &Key, Consistency) -> Consistency;
    }
}

mod resp_session {
    use tidewater::api::resp::session::NodeInfo;
    use tidewater::data::consistency::Level;
    signatures! {
        [S: NodeInfo] S::fallback_levels(&S) -> Vec<Level>;
    }
}
