//! The public items of `tidewater::client` that commit 6b03212 has and commit 428aa42 lacks.

mod root {
    use bytes::Bytes;
    use std::time::Duration;
    use tidewater::client::{
        Answer, Client, ClientError, ErrorKind, ListPage, Proof as _, ProofError, Proving, SessionToken as _,
        TermsError as _, WithProof,
    };
    use tidewater::data::id::NodeId;
    use tidewater::data::list::End;
    use tidewater::data::op::SetExpiry;
    use tidewater::data::terms::TermsError;
    use tidewater::data::token::SessionToken;
    fields! {
        ListPage { elements: Vec<Bytes>, next: Option<Bytes> };
        ProofError { error: ClientError, terms: Option<TermsError> };
    }
    variants! {
        ErrorKind { Denied, NotFinalized, InvalidInput, ImpossibleConsistency, Other };
    }
    signatures! {
        Client::confine_to(&Client, Vec<NodeId>);
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: IntoIterator<Item = B>] Client::push_to_list(&Client, A, End, C).awaited()
            -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>] Client::pop_from_list(&Client, A, End, u64).awaited() -> Result<Answer<Vec<Bytes>>,
            ClientError>;
        [A: AsRef<[u8]>] Client::list_length(&Client, A).awaited() -> Result<Answer<i64>, ClientError>;
        [A: AsRef<[u8]>] Client::list_range(&Client, A, i64, i64).awaited() -> Result<Answer<Vec<Bytes>>, ClientError>;
        [A: AsRef<[u8]>] Client::list_page(&Client, A, End, Option<Bytes>, u32).awaited() -> Result<Answer<ListPage>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::list_position(&Client, A, B).awaited() -> Result<Answer<Option<u64>>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::set_list_element(&Client, A, i64, B).awaited() -> Result<Answer<()>,
            ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>, C: AsRef<[u8]>] Client::insert_into_list(&Client, A, End, B, C).awaited() ->
            Result<Answer<bool>, ClientError>;
        [A: AsRef<[u8]>, B: AsRef<[u8]>] Client::remove_from_list(&Client, A, i64, B).awaited() -> Result<Answer<i64>,
            ClientError>;
        [A: AsRef<[u8]>] Client::trim_list(&Client, A, i64, i64).awaited() -> Result<Answer<()>, ClientError>;
        Client::serial(&Client) -> Client;
        Client::non_serial(&Client) -> Client;
        Client::max_age(&Client, Duration) -> Client;
        Client::session(&Client) -> Client;
        Client::resume_session(&Client, SessionToken) -> Client;
        Client::session_token(&Client) -> Option<SessionToken>;
        Client::merge_session(&Client, &SessionToken) -> Result<(), TermsError>;
        [A: AsRef<[u8]>, B: Into<Bytes>, C: Into<Bytes>] Client::set_if_equal(&Client, A, B, C, SetExpiry).awaited() ->
            Result<Answer<bool>, ClientError>;
        ClientError::kind(&ClientError) -> ErrorKind;
        [S: WithProof] S::with_proof(S) -> Proving<S>;
    }
}
