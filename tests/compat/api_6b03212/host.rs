//! The public items of `tidewater::host` that commit 6b03212 has and commit 428aa42 lacks.

mod paged_delete {
    use tidewater::host::paged_delete::StepExecutor;
    signatures! {
        [S: StepExecutor] S::stores_replies(&S) -> bool;
    }
}

mod reply {
    use tidewater::data::terms::Proof;
    use tidewater::host::reply::Answered;
    signatures! {
        [S: Answered] S::record_proof(&mut S, Proof);
    }
}
