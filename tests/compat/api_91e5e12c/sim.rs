//! The public items of `tidewater::sim` that commit 91e5e12c has and commit 6b03212 lacks.

mod root {
    use tidewater::sim::{SimOptions, Verdict, run_redis, run_swarm};
    signatures! {
        run_swarm(u64, &SimOptions) -> Verdict;
        run_redis(u64, &SimOptions) -> Verdict;
    }
}

mod plan {
    use tidewater::sim::plan::Aim;
    variants! {
        Aim { Fallbacks };
    }
}
