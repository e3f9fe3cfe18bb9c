//! The public items of `tidewater::client` at commit 20b9660.

mod root {
    use bytes::Bytes;
    use std::time::Duration;
    use tidewater::client::{Answer, Client, ClientError, ClientOptions, Page, Scan, Siblings};
    use tidewater::data::consistency::{Consistency, Receipt};
    use tidewater::data::decimal::Decimal;
    use tidewater::data::id::{NodeId, OpId, Partition};
    use tidewater::data::op::{
        Condition, Key, Kind, Op, Outcome, Reply, RequestError, ScanPage, SetExpiry, Whereabouts,
    };
    use tidewater::net::tls::Identity;
    use tidewater::ring::layout::{Layout, Member};
    use tidewater::wire::fault::{FaultOrder, FaultStatus};
    use tidewater::wire::status::{KeyStatus, NodeStatus};
    structs! {
        [T] Answer { value: T, receipt: Receipt, op_id: Option<OpId>, attempts: u32 };
        [T] Page { items: Vec<T>, next: Option<u64> };
        Siblings { values: Vec<Bytes>, context: Bytes };
        ClientOptions { seeds: Vec<String>, identity: Identity, consistency: Consistency, zone: Option<String>,
            timeout: Duration, first_try_timeout: Duration, dial_timeout: Duration, in_flight_max: usize,
            frame_bytes_max: usize, retry_burst: u32, layout_age_max: Duration };
    }
    enums! {
        ClientError { Identity { cause: String }, NoSeed { tried: Vec<(String, String)> }, Refused {
            error: RequestError, outcome: Outcome, op_id: Option<OpId>, receipt: Box<Receipt>, attempts: u32 }, NoAnswer
            { last: String, waited_ms: u64, outcome: Outcome, op_id: Option<OpId>, attempts: u32 }, UnexpectedReply {
            wanted: &'static str, got: String }, UnknownNode { node: String, members: String }, UnknownZone {
            zone: String, zones: String } };
    }
    signatures! {
        Client::connect(ClientOptions).awaited() -> Result<Client, ClientError>;
        Client::close(&Client);
        Client::with(&Client, Consistency) -> Client;
        Client::within(&Client, Duration) -> Client;
        Client::mixing_kinds(&Client, bool) -> Client;
        Client::named(&Client, OpId) -> Client;
        Client::freshly_named(&Client, OpId) -> Client;
        Client::new_op_id() -> OpId;
        Client::next_op_id(&Client) -> OpId;
        Client::learn_time(&Client).awaited();
        Client::time_ms(&Client) -> u64;
        [A: AsRef<[u8]>] Client::request(&Client, A, Op).awaited() -> Result<Answer<Reply>, ClientError>;
        [A: AsRef<[u8]>] Client::kind(&Client, A).awaited() -> Result<Answer<Option<Kind>>, ClientError>;
        [A: AsRef<[u8]>] Client::kinds(&Client, A).awaited() -> Result<Answer<Vec<Kind>>, ClientError>;
        [A: AsRef<[u8]>] Client::exists(&Client, A).awaited() -> Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::delete(&Client, A).awaited() -> Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::deadline(&Client, A).awaited() -> Result<Answer<Option<Option<u64>>>, ClientError>;
        [A: AsRef<[u8]>] Client::expire_at(&Client, A, Option<u64>).awaited() -> Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::get(&Client, A).awaited() -> Result<Answer<Option<Bytes>>, ClientError>;
        [A: AsRef<[u8]>, B: Into<Bytes>] Client::set(&Client, A, B).awaited() -> Result<Answer<()>, ClientError>;
        [A: AsRef<[u8]>, B: Into<Bytes>] Client::set_if(&Client, A, B, Condition, SetExpiry).awaited() ->
            Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::increment(&Client, A, i64).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>] Client::increment_decimal(&Client, A, Decimal).awaited() -> Result<Answer<Decimal>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::add_to_set(&Client, A, C).awaited() ->
            Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::remove_from_set(&Client, A, C).awaited() ->
            Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>] Client::set_members(&Client, A).awaited() -> Result<Answer<Vec<Bytes>>, ClientError>;
        [A: AsRef<[u8]>] Client::set_page(&Client, A, u64, u32).awaited() -> Result<Answer<Page<Bytes>>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::set_contains(&Client, A, C).awaited() ->
            Result<Answer<Vec<bool>>, ClientError>;
        [A: AsRef<[u8]>] Client::set_length(&Client, A).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: AsRef<[u8]>, E: IntoIterator<Item = (B, C)>] Client::hash_set(&Client, A,
            E).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::hash_get(&Client, A, C).awaited() ->
            Result<Answer<Vec<Option<Bytes>>>, ClientError>;
        [A: AsRef<[u8]>] Client::hash_all(&Client, A).awaited() -> Result<Answer<Vec<(Bytes, Bytes)>>, ClientError>;
        [A: AsRef<[u8]>] Client::hash_page(&Client, A, u64, u32).awaited() -> Result<Answer<Page<(Bytes, Bytes)>>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::hash_remove(&Client, A, C).awaited() ->
            Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::hash_increment(&Client, A, B, i64).awaited() -> Result<Answer<i64>,
            ClientError>;
        [A: AsRef<[u8]>] Client::siblings(&Client, A).awaited() -> Result<Answer<Siblings>, ClientError>;
        [A: AsRef<[u8]>, B: Into<Bytes>] Client::put_sibling(&Client, A, B, Option<&Bytes>).awaited() ->
            Result<Answer<Siblings>, ClientError>;
        [A: AsRef<[u8]>] Client::flag(&Client, A).awaited() -> Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::set_flag(&Client, A, bool).awaited() -> Result<Answer<bool>, ClientError>;
        Client::scan(&Client, u32) -> Scan;
        Client::scan_page(&Client, Partition, Option<u64>, u32).awaited() -> Result<ScanPage, ClientError>;
        [A: AsRef<[u8]>] Client::whereabouts(&Client, A).awaited() -> Result<Whereabouts, ClientError>;
        Client::status(&Client, NodeId).awaited() -> Result<NodeStatus, ClientError>;
        Client::scrub(&Client, NodeId).awaited() -> Result<NodeStatus, ClientError>;
        Client::fault(&Client, NodeId, FaultOrder).awaited() -> Result<FaultStatus, ClientError>;
        [A: Into<Bytes>] Client::explain(&Client, NodeId, A).awaited() -> Result<KeyStatus, ClientError>;
        Client::layout(&Client) -> (Layout, Vec<bool>);
        Client::refresh_layout(&Client).awaited() -> Result<(Layout, Vec<bool>), ClientError>;
        Client::member(&Client, &str) -> Result<Member, ClientError>;
        Scan::next_page(&mut Scan).awaited() -> Result<Option<Vec<(Key, Kind)>>, ClientError>;
        Scan::progress(&Scan) -> (u16, u16);
        [T, U, A: FnOnce(T) -> U] Answer::map(Answer<T>, A) -> Answer<U>;
        ClientError::outcome(&ClientError) -> Outcome;
        ClientError::op_id(&ClientError) -> Option<OpId>;
        ClientError::refusal(&ClientError) -> Option<&RequestError>;
        ClientError::retryable(&ClientError) -> bool;
        [A: Into<String>, B: IntoIterator<Item = A>] ClientOptions::new(B, Identity) -> ClientOptions;
    }
}

mod routing {
    use std::time::Duration;
    use tidewater::client::routing::{
        Hop, RetryBudget, allowance, backoff, is_isolated, is_most, is_out_of_service, is_way_round, next_hop,
        others_to_try,
    };
    use tidewater::data::op::RequestError;
    structs! {
        Hop { owner: Option<usize>, far: bool, up: bool, answers: bool, resting: bool, isolated: bool, failures: u32 };
    }
    signatures! {
        Hop::may_be_silent(&Hop) -> bool;
        is_isolated(&RequestError, u8) -> bool;
        is_out_of_service(&RequestError, &str) -> bool;
        is_most(usize, u8) -> bool;
        next_hop(&[Hop], u64) -> Option<usize>;
        backoff(u32, Duration, Duration, u64) -> Duration;
        others_to_try(&[Hop], Option<usize>) -> usize;
        is_way_round(&[Hop], usize) -> bool;
        allowance(u32, Duration, usize, Duration, usize) -> Duration;
        RetryBudget::new(u32, u64) -> RetryBudget;
        RetryBudget::handle_first_try(&mut RetryBudget);
        RetryBudget::take(&mut RetryBudget, u64) -> Result<(), u64>;
    }
}
