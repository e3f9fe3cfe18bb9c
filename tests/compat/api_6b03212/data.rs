//! The public items of `tidewater::data` that commit 6b03212 has and commit 428aa42 lacks.

mod root {
    use tidewater::data::{list as _, terms as _, token as _};
}

mod list {
    use tidewater::data::list::End;
    variants! {
        End { Left, Right };
    }
}

mod op {
    use tidewater::client::ErrorKind;
    use tidewater::data::op::RequestError;
    signatures! {
        RequestError::kind(&RequestError) -> ErrorKind;
    }
}

mod terms {
    use tidewater::data::terms::{Proof, TermsError};
    use tidewater::data::token::SessionToken;
    fields! {
        Proof { position: Option<u64>, age_ms: Option<u64>, session: Option<SessionToken> };
    }
    variants! {
        TermsError { Behind(String), BadSession(String), Conflict(String), NotFinalized };
    }
}

mod token {
    use tidewater::data::terms::TermsError;
    use tidewater::data::token::SessionToken;
    signatures! {
        SessionToken::merge(&mut SessionToken, &SessionToken) -> Result<(), TermsError>;
    }
}

mod types {
    use tidewater::data::types::Type;
    variants! {
        Type { List };
    }
}
