//! The public items of `tidewater::sim` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::sim::{final_reads as _, oracle as _};
}

mod check {
    use tidewater::sim::check::expiry as _;
}

mod check_expiry {
    use tidewater::sim::check::Objects;
    use tidewater::sim::check::expiry::check;
    use tidewater::sim::world::World;
    signatures! {
        check(&World, &Objects) -> Result<(), String>;
    }
}

mod final_reads {
    use tidewater::sim::final_reads::hold;
    use tidewater::sim::world::World;
    signatures! {
        hold(&mut World) -> Result<(), String>;
    }
}

mod ghost {
    use tidewater::sim::ghost::Oracle as _;
}

mod oracle {
    use tidewater::data::clock::{Hlc, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, NodeId, OpId, Partition};
    use tidewater::data::mutation::Delta;
    use tidewater::sim::oracle::{Ghost as _, GlobalDot, Knowledge, Oracle};
    use tidewater::storage::{Batch, Storage, StoreError};
    fields! {
        Oracle { now_us: u64, sure: Vec<Partition>, losses: Vec<(u64, usize)> };
    }
    signatures! {
        std::convert::identity(GlobalDot) -> (Partition, Dot);
        Knowledge::read(&dyn Storage, u16) -> Result<Knowledge, StoreError>;
        Knowledge::has(&Knowledge, GlobalDot) -> bool;
        Oracle::committed(&mut Oracle, usize, Incarnation, &Batch, bool) -> Result<(), String>;
        Oracle::told(&Oracle, Partition, &Delta) -> Result<(), String>;
        Oracle::promised(&Oracle, usize, Partition) -> Hlc;
        Oracle::is_sure(&Oracle, usize, Partition) -> bool;
        Oracle::saw_page(&mut Oracle, usize, Partition, &Context);
        Oracle::has_caught_up(&Oracle, usize, Partition, &Context) -> bool;
        Oracle::made_below(&Oracle, Partition, Hlc).item() -> (Dot, usize);
        Oracle::reads_anew(&mut Oracle, usize, &dyn Storage, u16) -> Result<(), StoreError>;
        Oracle::forgot_since(&Oracle, usize, u64) -> bool;
        Oracle::stamp(&Oracle, OpId) -> Option<Stamp>;
        Oracle::synced(&mut Oracle, usize);
        Oracle::forgot(&mut Oracle, usize, Option<u64>, u64);
        Oracle::ever_held(&Oracle, usize, OpId, Option<NodeId>) -> bool;
        Oracle::was_durable(&Oracle, usize, OpId) -> bool;
        Oracle::minted(&Oracle, OpId).item() -> (GlobalDot, usize);
        Oracle::last_minted_us(&Oracle, OpId) -> u64;
        Oracle::is_plain(&Oracle, OpId) -> bool;
        Oracle::is_single(&Oracle, OpId) -> bool;
        Oracle::is_lost(&Oracle, OpId) -> bool;
        Oracle::may_be_nameless(&Oracle, OpId) -> bool;
        Oracle::lost(&Oracle) -> usize;
        Oracle::note_lost(&mut Oracle, &Knowledge, &[Knowledge]) -> usize;
        Oracle::forgot_between(&Oracle, u64, u64) -> bool;
    }
}

mod plan {
    use tidewater::sim::plan::{Aim, NetworkConditions};
    constants! {
        NetworkConditions::FAIR: NetworkConditions;
    }
    structs! {
        NetworkConditions { loss_ppm: u32, full_ppm: u32, double_ppm: u32, delay_min_us: u64, delay_max_us: u64,
            tail_ppm: u32, tail_us: u64 };
    }
    variants! {
        Aim { Limiters, Partitions, LostCopies, Moves, Units, UnitMoves, Backups, SortedSets, SortedSetMoves };
    }
}
