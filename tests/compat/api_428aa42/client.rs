//! The public items of `tidewater::client` that commit 428aa42 has and commit 20b9660 lacks.

mod root {
    use tidewater::client::{Answer, Client, ClientError, Page, Scan};
    use tidewater::data::hyperloglog::Sketch;
    use tidewater::data::id::Namespace;
    use tidewater::data::sorted::{Range, ScoreRule, Scored, Selection};
    use tidewater::data::types::Type;
    signatures! {
        Client::in_namespace(&Client, Namespace) -> Client;
        Client::namespace(&Client) -> Namespace;
        Client::scan_every_namespace(&Client, u32) -> Scan;
        [A: AsRef<[u8]>] Client::types(&Client, A).awaited() -> Result<Answer<Vec<Type>>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = (B, f64)>] Client::add_to_sorted_set(&Client, A,
            C).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = (B, f64)>] Client::add_to_sorted_set_if(&Client, A, C,
            ScoreRule).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::increment_score(&Client, A, B, f64).awaited() -> Result<Answer<f64>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::remove_from_sorted_set(&Client, A,
            C).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::scores(&Client, A, C).awaited() ->
            Result<Answer<Vec<Option<f64>>>, ClientError>;
        [A: AsRef<[u8]>] Client::sorted_range(&Client, A, Selection).awaited() -> Result<Answer<Vec<Scored>>,
            ClientError>;
        [A: AsRef<[u8]>] Client::remove_sorted_range(&Client, A, Selection).awaited() -> Result<Answer<Vec<Scored>>,
            ClientError>;
        [A: AsRef<[u8]>] Client::sorted_count(&Client, A, Range).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::rank(&Client, A, B, bool).awaited() -> Result<Answer<Option<(u64,
            f64)>>, ClientError>;
        [A: AsRef<[u8]>] Client::sorted_page(&Client, A, u64, u32).awaited() -> Result<Answer<Page<Scored>>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::add_to_hyperloglog(&Client, A, C).awaited()
            -> Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>] Client::merge_into_hyperloglog(&Client, A, &Sketch).awaited() -> Result<Answer<bool>,
            ClientError>;
        [A: AsRef<[u8]>] Client::count_distinct(&Client, A).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>] Client::hyperloglog(&Client, A).awaited() -> Result<Answer<Option<Sketch>>, ClientError>;
    }
}
