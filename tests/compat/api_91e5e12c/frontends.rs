//! The public items of `tidewater::api` that commit 91e5e12c has and commit 6b03212 lacks.
//!
//! `Backend::member` and `Facts::nodes` return private types, so no other crate can call or implement them.

mod backend {
    use tidewater::api::backend::Backend;
    use tidewater::data::op::Key;
    signatures! {
        [S: Backend] S::has_version_8(&S) -> bool;
        [S: Backend] S::is_serial(&S, &Key) -> bool;
    }
}

mod resp_session {
    use tidewater::api::resp::session::Facts;
    use tidewater::node::injected_bugs::InjectedBug;
    signatures! {
        [S: Facts] S::injected_bug(&S) -> InjectedBug;
    }
}
