//! The public items of `tidewater::data` at commit 20b9660.

use tidewater::data as _;

mod clock {
    use tidewater::data::clock::{AsOf, Hlc, HybridClock, Now, Stamp};
    use tidewater::data::id::Incarnation;
    structs! {
        Now { mono_us: u64, wall_ms: u64 };
        AsOf { wall_ms: u64, floor: Hlc };
        Stamp { hlc: Hlc, incarnation: Incarnation };
    }
    signatures! {
        Hlc(u64) -> Hlc;
        Hlc::from_wall_ms(u64) -> Hlc;
        Hlc::wall_ms(Hlc) -> u64;
        AsOf::has_ended(AsOf, Stamp, u64) -> bool;
        AsOf::is_behind(AsOf) -> bool;
        HybridClock::tick(&mut HybridClock, Now, Hlc) -> Hlc;
        HybridClock::next(&HybridClock, Now) -> Hlc;
        HybridClock::begins_anew(&mut HybridClock, Now, u64) -> bool;
        HybridClock::observe(&mut HybridClock, Now, Hlc, u64) -> bool;
        HybridClock::last(&HybridClock) -> Hlc;
    }
}

mod consistency {
    use tidewater::data::consistency::{Ack, Consistency, Level, Receipt};
    use tidewater::data::id::NodeId;
    constants! {
        Consistency::ONE: Consistency;
    }
    structs! {
        Consistency { read: Level, write: Level, durable: Option<Level>, zones: u8, owners_only: bool };
        Ack { node: NodeId, zone: u16, stand_in_for: Option<NodeId>, fsynced: bool };
        Receipt { coordinator: Option<NodeId>, layout: u64, acks: Vec<Ack>, needed: u8, missing: Vec<NodeId>,
            disagreed: Vec<NodeId>, repaired: Vec<NodeId>, stamped_again: bool, duplicate: bool, unchanged: bool,
            doubted: u32, took_us: u64 };
    }
    enums! {
        Level { Any, Count(u8), Quorum, All, LocalQuorum, EachQuorum };
    }
    signatures! {
        Level::needed(Level, u8) -> u8;
        Consistency::check(&Consistency, u8) -> Result<(), String>;
        Consistency::check_zones(&Consistency, usize) -> Result<(), String>;
        Receipt::and(Receipt, Receipt) -> Receipt;
        Receipt::weaker(Receipt, Receipt) -> Receipt;
        Receipt::owners(&Receipt) -> usize;
        Receipt::stand_ins(&Receipt) -> usize;
        Receipt::fsynced(&Receipt) -> usize;
        Receipt::zones(&Receipt) -> usize;
    }
}

mod context {
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation};
    signatures! {
        Context::contains(&Context, Dot) -> bool;
        Context::insert(&mut Context, Dot) -> bool;
        Context::insert_upto(&mut Context, Incarnation, u64);
        Context::upto(&Context, Incarnation) -> u64;
        Context::greatest(&Context, Incarnation) -> u64;
        Context::vector(&Context).item() -> (Incarnation, u64);
        Context::cloud(&Context).item() -> Dot;
        Context::is_empty(&Context) -> bool;
        Context::join(&mut Context, &Context);
        Context::digest(&Context) -> u128;
        Context::lacks(&Context, &Context) -> u64;
        Context::covers(&Context, &Context) -> bool;
        Context::meet(&Context, &Context) -> Context;
    }
}

mod decimal {
    use tidewater::data::decimal::Decimal;
    constants! {
        Decimal::ZERO: Decimal;
    }
    signatures! {
        Decimal(i128) -> Decimal;
        Decimal::from_integer(i64) -> Decimal;
        Decimal::to_integer(Decimal) -> Option<i64>;
        Decimal::checked_add(Decimal, Decimal) -> Option<Decimal>;
        Decimal::saturating_add(Decimal, Decimal) -> Decimal;
        Decimal::saturating_sub(Decimal, Decimal) -> Decimal;
        Decimal::negated(Decimal) -> Decimal;
        Decimal::parse_integer(&[u8]) -> Option<Decimal>;
        Decimal::parse(&[u8]) -> Option<Decimal>;
    }
}

mod id {
    use tidewater::data::id::{Dot, Incarnation, Namespace, NodeId, OpId, Partition, StoreId, hash64, mix64};
    structs! {
        Dot { incarnation: Incarnation, counter: u64 };
    }
    signatures! {
        NodeId(u64) -> NodeId;
        NodeId::from_name(&str) -> NodeId;
        Incarnation(u64) -> Incarnation;
        StoreId(u64) -> StoreId;
        Partition(u16) -> Partition;
        Namespace(u16) -> Namespace;
        OpId([u8; 16]) -> OpId;
        OpId::new(u64, [u8; 10]) -> OpId;
        OpId::wall_ms(&OpId) -> u64;
        OpId::parse(&str) -> Option<OpId>;
        hash64(&[u8]) -> u64;
        mix64(u64) -> u64;
    }
}

mod mutation {
    use bytes::Bytes;
    use tidewater::data::clock::{Hlc, Stamp};
    use tidewater::data::id::{Dot, OpId};
    use tidewater::data::mutation::{
        Applied, Basis, Delta, Effect, Entry, Mutation, apply, context_token, members_bytes, parse_context_token,
    };
    use tidewater::data::op::Key;
    use tidewater::data::path::Path;
    use tidewater::data::row::{Life, Put, Row};
    structs! {
        Effect { path: Path, removes: Vec<Dot>, put: Option<Put> };
        Mutation { dot: Dot, effects: Vec<Effect> };
        Delta { key: Key, op_id: Option<OpId>, remember: bool, made: Hlc, basis: Option<Basis>, mutations: Vec<Mutation>
            };
        Basis { deadline: Option<Stamp>, beside: Option<Box<Entry>>, added: Option<u64> };
        Entry { path: Path, life: Life, dot: Dot };
        Applied { row: Option<Row>, newer: Option<Stamp> };
    }
    signatures! {
        Mutation::adds_to_a_tally(&Mutation) -> bool;
        Delta::only_removes(&Delta) -> bool;
        Delta::puts_a_value(&Delta) -> bool;
        Delta::shares_life(&Delta) -> bool;
        Delta::counts(&Delta) -> bool;
        Delta::counts_a_string(&Delta) -> bool;
        Delta::life(&Delta) -> Option<Life>;
        [A: IntoIterator<Item = (Path, Row)>] Delta::left_out(&Delta, A).item() -> (Path, Row);
        Delta::bytes(&Delta) -> usize;
        Entry::is_in(&Entry, &Entry) -> bool;
        members_bytes(&Bytes, &[Bytes], usize) -> usize;
        apply(&Effect, Dot, Option<Row>, bool) -> Applied;
        context_token(&Key, &[Dot]) -> Bytes;
        parse_context_token(&Key, &[u8]) -> Option<Vec<Dot>>;
    }
}

mod object {
    use bytes::Bytes;
    use std::collections::BTreeMap;
    use tidewater::data::clock::AsOf;
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::{Dot, OpId};
    use tidewater::data::mutation::Entry;
    use tidewater::data::object::{NotANumber, Object};
    use tidewater::data::path::{Component, Path};
    use tidewater::data::row::{Floor, Life, Register, Retried, Row, Tally};
    constants! {
        NotANumber: NotANumber;
    }
    structs! {
        Object { rows: BTreeMap<Path, Row> };
    }
    signatures! {
        [A: IntoIterator<Item = (Path, Row)>] Object::new(A) -> Object;
        Object::end_by(&mut Object, AsOf);
        Object::of(&Object, Component).item() -> (&Path, &Row);
        Object::deadlines(&Object).item() -> (Life, Option<u64>);
        Object::will_end(&Object, u64) -> bool;
        Object::endless_life(&Object) -> Option<Life>;
        Object::deadline_of(&Object, Life, Option<u64>) -> Option<u64>;
        Object::is_alive(&Object, Life, Option<u64>, u64) -> bool;
        Object::register(&Object, Option<&[u8]>, u64) -> Option<&Register>;
        Object::counts_of(&Object, &[u8]).item() -> (&Path, &Row);
        Object::tallies(&Object, Option<&[u8]>, u64).item() -> (&Path, &Option<Tally>, &Option<Floor>);
        Object::times(&Object, &Path, &Retried) -> i64;
        Object::counted_beside(&Object) -> Vec<(OpId, Path)>;
        Object::life_of(&Object, Option<&[u8]>, Dot) -> Option<Life>;
        Object::tallied(&mut Object, &Path, Dot);
        Object::count(&Object, Option<&[u8]>, u64) -> Option<Decimal>;
        Object::text(&Object, Option<&[u8]>, u64) -> Option<Bytes>;
        Object::number(&Object, Option<&[u8]>, bool, u64) -> Result<Decimal, NotANumber>;
        Object::members(&Object, u64).item() -> &Bytes;
        Object::has_member(&Object, &[u8], u64) -> bool;
        Object::fields(&Object, u64) -> Vec<(Bytes, Bytes)>;
        Object::siblings(&Object, u64) -> Vec<(Dot, Bytes)>;
        Object::flag(&Object, u64) -> bool;
        Object::row_is_visible(&Object, &Row, u64) -> bool;
        Object::path_is_visible(&Object, &Path, &Row, u64) -> bool;
        Object::essential(&Object, &Path, &Row, u64) -> Option<Row>;
        Object::is_visible(&Object, u64) -> bool;
        Object::visible_entries(&Object, u64).item() -> Entry;
        Object::last_visible(&Object, u64) -> Option<Entry>;
    }
}

mod op {
    use bytes::Bytes;
    use tidewater::data::consistency::{Consistency, Receipt};
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::{Namespace, NodeId, OpId, Partition};
    use tidewater::data::op::{
        Condition, DeadlineCondition, Key, Kind, Op, Outcome, Reply, Request, RequestError, Response, ScanPage,
        ScanRequest, SetExpiry, WORDS, Whereabouts,
    };
    constants! {
        WORDS: [&str; 13];
    }
    structs! {
        Key { namespace: Namespace, bytes: Bytes };
        Request { key: Key, op: Op, consistency: Consistency, timeout_us: u64, op_id: Option<OpId>, fresh: bool,
            remember: bool, alike: bool, mixes: bool };
        Response { result: Result<Reply, RequestError>, receipt: Receipt };
        ScanRequest { partition: Partition, after: Option<u64>, limit: u32, timeout_us: u64, majority: bool };
        ScanPage { keys: Vec<(Key, Kind)>, next: Option<u64> };
        Whereabouts { slot: u16, partition: Partition, layout: u64, nodes: Vec<(NodeId, String, String, bool, bool)> };
    }
    enums! {
        SetExpiry { Never, Keep, At(u64) };
        Condition { Always, Absent, Present };
        DeadlineCondition { Always, None, Some, Greater, Less };
        Kind { String, Set, Hash, Siblings, Flag };
        Op { Kind, Kinds, Exists, Deadline, SetDeadline { at_ms: Option<u64>, condition: DeadlineCondition }, Delete,
            Get, Set { value: Bytes, expiry: SetExpiry, condition: Condition, old: bool }, GetDelete, GetExpire {
            at_ms: Option<Option<u64>> }, Append { value: Bytes }, Increment { by: Decimal, integer: bool }, SetAdd {
            members: Vec<Bytes> }, SetRemove { members: Vec<Bytes> }, SetMembers, SetPage { from: u64, limit: u32 },
            SetContains { members: Vec<Bytes> }, SetLength, SetPick { count: u32, repeat: bool, remove: bool, seed: u64
            }, HashSet { fields: Vec<(Bytes, Bytes)>, absent_only: bool }, HashGet { fields: Vec<Bytes> }, HashAll,
            HashPage { from: u64, limit: u32 }, HashRemove { fields: Vec<Bytes> }, HashLength, HashIncrement {
            field: Bytes, by: Decimal, integer: bool }, SiblingsGet, SiblingsPut { value: Bytes, context: Option<Bytes>
            }, FlagGet, FlagSet { on: bool }, SetPageRemove { from: u64, limit: u32 }, HashPageRemove { from: u64,
            limit: u32 }, DeleteRest };
        Reply { Bool(bool), Integer(i64), Decimal(Decimal), Value(Option<Bytes>), Old { written: bool,
            value: Option<Bytes> }, Values(Vec<Option<Bytes>>), Members(Vec<Bytes>), Bools(Vec<bool>), Pairs(Vec<(Bytes,
            Bytes)>), MemberPage { members: Vec<Bytes>, next: Option<u64> }, PairPage { pairs: Vec<(Bytes, Bytes)>,
            next: Option<u64> }, Siblings { values: Vec<Bytes>, context: Bytes }, Kind(Option<Kind>), Kinds(Vec<Kind>),
            Deadline(Option<Option<u64>>) };
        Outcome { NotApplied, Unknown };
        RequestError { WrongType, NotInteger, NotFloat, HashNotInteger, HashNotFloat, Overflow, KeyTooLarge { size: u64,
            limit: u64 }, ValueTooLarge { size: u64, limit: u64 }, TooManySiblings { count: u64, limit: u64 },
            CollectionTooLarge { entries: u64, bytes: u64 }, BadContext, BadConsistency(String), OpIdExpired {
            window_ms: u64 }, Unavailable { needed: u8, reachable: u8, missing: Vec<String> }, Timeout { needed: u8,
            got: u8, missing: Vec<String>, mutation: bool }, Overloaded(String), StoreFailed { node: String,
            cause: String, mutation: bool }, ClockAhead { bound_ms: u64 }, Disconnected { node: String, mutation: bool
            }, Stopping { node: String }, OutOfService { node: String, why: String }, Protocol(String),
            FaultRefused(String) };
    }
    signatures! {
        [A: Into<Bytes>] Key::new(A) -> Key;
        Op::is_read(&Op) -> bool;
        Op::only_removes(&Op) -> bool;
        Op::payload_bytes(&Op) -> usize;
        Op::asks_for_room(&Op) -> bool;
        Request::new(Key, Op) -> Request;
        RequestError::given_up() -> RequestError;
        RequestError::word(&RequestError) -> &'static str;
        RequestError::outcome(&RequestError) -> Outcome;
        RequestError::in_part(RequestError) -> RequestError;
        RequestError::retryable(&RequestError) -> bool;
        Response::too_large(&Response, u64) -> Response;
    }
}

mod path {
    use bytes::Bytes;
    use smallvec::SmallVec;
    use tidewater::data::id::{Incarnation, OpId, Partition};
    use tidewater::data::op::Key;
    use tidewater::data::path::{
        Component, KeyPrefix, PLACES, Path, field_prefix, key_hash, key_prefix, parse_row_key, place_order,
        place_start, row_key, row_prefix, split_row_key,
    };
    use tidewater::data::row::Life;
    constants! {
        Component::ALL: [Component; 10]; PLACES: u64;
    }
    structs! {
        Path { component: Component, member: Bytes };
    }
    enums! {
        Component { Register, Deadline, Counter, Retry, Flag, Sibling, Field, FieldCounter, FieldRetry, Member };
    }
    signatures! {
        Component::counts(Component) -> bool;
        Component::from_byte(u8) -> Option<Component>;
        [A: Into<Bytes>] Path::new(Component, A) -> Path;
        Path::deadline(Life) -> Path;
        Path::tally(Option<&[u8]>, Life, Incarnation) -> Path;
        Path::retry(Option<&[u8]>, Life, OpId) -> Path;
        Path::op_id(&Path) -> Option<OpId>;
        Path::life(&Path) -> Option<Life>;
        Path::name_hash(&Path) -> Option<u64>;
        Path::order(&Path) -> (Component, Option<u64>, &Bytes);
        Path::place(&Path) -> Option<u64>;
        Path::field(&Path) -> Option<Bytes>;
        place_order(&[u8]) -> u64;
        place_start(u64) -> Option<[u8; 8]>;
        field_prefix(&[u8]) -> Vec<u8>;
        key_hash(&Key) -> u64;
        std::convert::identity(SmallVec<[u8; 64]>) -> KeyPrefix;
        key_prefix(Partition, &Key) -> KeyPrefix;
        row_key(&[u8], &Path) -> Vec<u8>;
        row_prefix(&[u8]) -> Option<&[u8]>;
        split_row_key(&[u8]) -> Option<(&[u8], Component, &[u8])>;
        parse_row_key(&[u8]) -> Option<(Partition, u64, Key, Path)>;
    }
}

mod row {
    use bytes::Bytes;
    use tidewater::data::clock::{AsOf, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::Dot;
    use tidewater::data::path::Path;
    use tidewater::data::row::{
        Birth, Deadline, Floor, Holds, Life, Put, Register, Retried, Row, Sibling, Tally, merge, tally_holds,
        tally_is_live, tally_value,
    };
    structs! {
        Register { dot: Dot, stamp: Stamp, life: Life, deadline_ms: Option<u64>, payload: Option<Bytes>,
            removes: Vec<Dot> };
        Birth { dot: Dot, life: Life, removes: Vec<Dot> };
        Sibling { dot: Dot, life: Life, payload: Bytes };
        Tally { dot: Dot, run: u64, total: Decimal, added: u64 };
        Floor { dot: Dot, upto: u64, total: Decimal };
        Retried { dots: Vec<Dot>, amount: Decimal, tallies: Vec<Dot>, removed: bool };
        Deadline { dot: Dot, stamp: Stamp, at_ms: Option<u64> };
    }
    enums! {
        Row { Register(Register), Field(Vec<Register>), Births(Vec<Birth>), Sibling(Sibling), Counter {
            tally: Option<Tally>, floor: Option<Floor> }, Retried(Retried), Deadline(Deadline) };
        Put { Register { stamp: Stamp, life: Life, deadline_ms: Option<u64>, payload: Option<Bytes> }, Field {
            stamp: Stamp, life: Life, payload: Bytes }, Birth { life: Life }, Sibling { life: Life, payload: Bytes },
            Tally { run: u64, total: Decimal, added: Option<u64> }, Floor { upto: u64, total: Decimal }, Retried {
            amount: Decimal }, RetriedRemoved { amount: Decimal }, RetriedTallied { amount: Decimal, tally: Dot },
            Deadline { stamp: Stamp, at_ms: Option<u64> } };
        Holds { Nothing, Live, Removed };
    }
    signatures! {
        Life(u64) -> Life;
        Register::into_text(Register, AsOf) -> Option<Bytes>;
        Tally::holds_only(&Tally, u64) -> bool;
        Row::end_by(&mut Row, AsOf);
        Row::holds(&Row, Dot) -> bool;
        Row::empty_fields(&mut Row);
        Row::born(Put, Dot, &[Dot]) -> Row;
        Row::joined(Row, Row) -> Row;
        Row::without(Row, &[Dot]) -> Option<Row>;
        [A: Fn(Dot) -> bool] Row::not_gone(Row, Option<&Row>, A) -> Option<Row>;
        Row::removable(&Row) -> Vec<Dot>;
        Row::removed_by(&Row, Dot) -> &[Dot];
        Row::dots(&Row) -> Vec<Dot>;
        Row::stamp(&Row) -> Option<Stamp>;
        Put::is_value(&Put) -> bool;
        Put::stamp(&Put) -> Option<Stamp>;
        Put::joined(&Put, &Path) -> Option<Life>;
        tally_value(&Option<Tally>, &Option<Floor>) -> Decimal;
        tally_is_live(&Option<Tally>, &Option<Floor>) -> bool;
        tally_holds(&Option<Tally>, &Option<Floor>, u64) -> Holds;
        merge(Option<Row>, &Context, Option<Row>, &Context) -> Option<Row>;
    }
}
