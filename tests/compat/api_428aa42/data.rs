//! The public items of `tidewater::data` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::data::{hyperloglog as _, sorted as _, types as _};
}

mod consistency {
    use tidewater::data::consistency::Receipt;
    signatures! {
        Receipt::is_degraded(&Receipt) -> bool;
    }
}

mod hyperloglog {
    use tidewater::data::hyperloglog::{REGISTER_MAX, REGISTERS, Sketch};
    constants! {
        REGISTERS: usize;
        REGISTER_MAX: u8;
    }
    signatures! {
        [A: AsRef<[u8]>, B: IntoIterator<Item = A>] Sketch::of(B) -> Sketch;
        Sketch::from_registers(&[u8]) -> Option<Sketch>;
        Sketch::registers(&Sketch) -> Vec<u8>;
        Sketch::union(&Sketch, &Sketch) -> Sketch;
        Sketch::count(&Sketch) -> u64;
    }
}

mod id {
    use tidewater::data::id::Namespace;
    constants! {
        Namespace::COUNT: u16;
    }
    signatures! {
        Namespace::numbered(u64) -> Option<Namespace>;
    }
}

mod op {
    use tidewater::data::id::{NodeId, Partition};
    use tidewater::data::op::{KeyLocation, RequestError};
    structs! {
        KeyLocation { slot: u16, partition: Partition, layout: u64, nodes: Vec<(NodeId, String, String, bool, bool)> };
    }
    signatures! {
        RequestError::is_denied(&RequestError) -> bool;
    }
}

mod row {
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::Dot;
    use tidewater::data::row::{AddTag, Generation, ResetBaseline};
    structs! {
        AddTag { dot: Dot, life: Generation, removes: Vec<Dot> };
        ResetBaseline { dot: Dot, upto: u64, total: Decimal };
    }
    fields! {
        Generation { 0: u64 };
    }
    signatures! {
        Generation(u64) -> Generation;
    }
}

mod sorted {
    use bytes::Bytes;
    use std::ops::Bound;
    use tidewater::data::op::Condition;
    use tidewater::data::sorted::{Range, ScoreChange, ScoreRule, Scored, Selection};
    constants! {
        Range::ALL: Range;
        ScoreRule::ALWAYS: ScoreRule;
    }
    structs! {
        ScoreRule { presence: Condition, change: ScoreChange };
        Selection { range: Range, reverse: bool, offset: u64, limit: Option<u64> };
    }
    enums! {
        Range { Rank(i64, i64), Score(Bound<f64>, Bound<f64>), Name(Bound<Bytes>, Bound<Bytes>) };
        ScoreChange { Any, Greater, Less };
    }
    signatures! {
        std::convert::identity(Scored) -> (Bytes, f64);
        Selection::new(Range) -> Selection;
        Selection::lowest(u64) -> Selection;
        Selection::highest(u64) -> Selection;
    }
}

mod types {
    use tidewater::data::op::Kind;
    use tidewater::data::types::Type;
    variants! {
        Type { String, Set, Hash, SortedSet, HyperLogLog, Siblings, Flag };
    }
    signatures! {
        Type::kind(Type) -> Kind;
        Type::name(Type) -> &'static str;
    }
}
