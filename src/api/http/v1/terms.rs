//! The serial, bounded-staleness and session options of one HTTP request.

use std::sync::Mutex;

use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;

use super::problem::Problem;
use super::query::{self, MAX_AGE, Query, SERIAL};
use super::receipt::SESSION;
use super::route::Route;
use crate::data::op::Op;
use crate::data::terms::{Proof, Terms, TermsError};
use crate::data::token::SessionToken;
use crate::host::locks::lock;

/// The terms that all operations of a request share.
pub(super) struct CallTerms {
    pub serial: Option<bool>,
    max_age_ms: Option<u64>,
    /// The client's token, extended by the operations that have finished.
    session: Option<Mutex<SessionToken>>,
}

impl CallTerms {
    pub fn parse(route: &Route, query: &Query, headers: &HeaderMap) -> Result<Self, Problem> {
        let (is_data_request, mut values) = (route.handler.is_data_request(), headers.get_all(SESSION).iter());
        let session = match values.next() {
            None => None,
            Some(_) if !is_data_request || values.next().is_some() => {
                return Err(Problem::malformed("only requests that name keys take a Tidewater-Session, and only one"));
            }
            Some(value) if value == "new" => Some(SessionToken::default()),
            Some(value) => Some(String::from_utf8_lossy(value.as_bytes()).parse::<SessionToken>()?),
        };
        Ok(Self {
            serial: query.text(&SERIAL).map(|text| text == "yes"),
            max_age_ms: query.text(&MAX_AGE).map(|text| query::duration_ms(MAX_AGE.name, &text)).transpose()?,
            session: session.map(Mutex::new),
        })
    }

    /// Returns the terms of the next operation.
    pub fn of(&self, op: &Op, if_equal: Option<Bytes>) -> Terms {
        let session = self.session.as_ref().map(|token| lock(token).clone());
        Terms {
            serial: self.serial,
            max_age_ms: self.max_age_ms.filter(|_| op.is_read()),
            session,
            if_equal,
            ..Terms::default()
        }
    }

    /// Adds a finished operation, which carried the token `sent`, to the session.
    pub fn extend(&self, proof: &Proof, sent: Option<&SessionToken>) -> Result<(), TermsError> {
        self.session.as_ref().map_or(Ok(()), |held| proof.advance(&mut lock(held), sent))
    }

    /// Adds the token that covers all finished operations, if the request has a session.
    pub fn write_header(&self, headers: &mut HeaderMap) {
        if let Some(Ok(token)) = self.session.as_ref().map(|token| HeaderValue::try_from(lock(token).to_string())) {
            headers.insert(SESSION, token);
        }
    }
}
