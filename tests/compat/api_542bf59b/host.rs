//! The public items of `tidewater::host` that commit 542bf59b has and commit 91e5e12c lacks.

mod paged_delete {
    use tidewater::host::paged_delete::StepExecutor;
    signatures! {
        [S: StepExecutor] S::spares_entries(&S) -> bool;
    }
}
