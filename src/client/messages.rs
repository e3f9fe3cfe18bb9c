//! Encodes and decodes the frames of a client link in the form that the node's release understands.

use std::sync::Arc;

use bytes::Bytes;

use crate::data::op::Response;
use crate::data::terms::{Proof, TermsError};
use crate::wire::client::{ClientMessage, ClientMessageV7, ClientTerms, Fitness, ServerMessage, ServerMessageV7};
use crate::wire::codec::{self, DecodeError};
use crate::wire::feed::Query;

/// A message for a node. A request with terms, even the default ones, asks for a proof.
#[allow(clippy::large_enum_variant, reason = "the value is never stored")]
pub(crate) enum Outgoing {
    Message { message: ClientMessage, terms: Option<ClientTerms> },
    Changes { ticket: u64, query: Query },
}

/// A node's reply.
pub(crate) struct Received {
    pub message: ServerMessage,
    pub proof: Option<Box<Proof>>,
    /// Comes with a layout, from protocol version 9.
    pub fitness: Option<Box<Fitness>>,
    /// True for an error that a longer lease might have avoided.
    pub has_lapsed: bool,
}

impl From<ClientMessage> for Outgoing {
    fn from(message: ClientMessage) -> Self {
        Self::Message { message, terms: None }
    }
}

impl Outgoing {
    /// Returns the frame, or `None` if the request needs a guarantee that the node's release does not have.
    ///
    /// A node below protocol `version` 8 has no policies with levels and no fallback level, so it runs the request as it is.
    pub fn encode(self, version: u16) -> Option<Bytes> {
        let (mut message, terms) = match self {
            Self::Message { message, terms } => (message, terms),
            Self::Changes { .. } if !Capability::Feed.is_in(version) => return None,
            Self::Changes { ticket, query } => {
                return Some(codec::encode_v7(&ClientMessageV7::Changes { ticket, query }));
            }
        };
        if let ClientMessage::Request { request, .. } = &mut message
            && !Capability::UnknownAttempts.is_in(version)
        {
            request.take_unknown_attempt();
        }
        match (message, terms) {
            (ClientMessage::Request { ticket, request }, Some(terms @ ClientTerms { own: Some(own), .. }))
                if Capability::LevelPolicies.is_in(version) =>
            {
                Some(codec::encode_v7(&ClientMessageV7::RequestWithChoices { ticket, request, terms, own }))
            }
            (ClientMessage::Where { ticket, key }, Some(_)) if Capability::LevelPolicies.is_in(version) => {
                Some(codec::encode_v7(&ClientMessageV7::Where { ticket, key }))
            }
            (ClientMessage::Request { ticket, request }, Some(terms)) if Capability::Terms.is_in(version) => {
                Some(codec::encode_v7(&ClientMessageV7::Request { ticket, request, terms }))
            }
            (ClientMessage::Layout { ticket }, _) if Capability::Yielding.is_in(version) => {
                Some(codec::encode_v7(&ClientMessageV7::Layout { ticket }))
            }
            (_, Some(terms)) if terms.asks_for_guarantee() => None,
            (message, _) => Some(codec::encode(&message)),
        }
    }
}

impl Received {
    pub fn decode(frame: &[u8], limit: usize) -> Result<Self, DecodeError> {
        if !codec::is_v7(frame) {
            return Ok(Self { message: codec::decode(frame, limit)?, proof: None, fitness: None, has_lapsed: false });
        }
        let (message, proof) = match codec::decode_v7(frame, limit)? {
            ServerMessageV7::Response { ticket, response, proof } => {
                (ServerMessage::Response { ticket, response }, proof)
            }
            ServerMessageV7::WithFitness { message, fitness } => {
                return Ok(Self {
                    message: *message,
                    proof: None,
                    fitness: Some(Box::new(fitness)),
                    has_lapsed: false,
                });
            }
            ServerMessageV7::WithPolicy { message, proof, policy } => {
                (*message, Proof { policy: Some(Arc::new(policy)), ..proof })
            }
        };
        Ok(Self { message, proof: Some(Box::new(proof)), fitness: None, has_lapsed: false })
    }

    /// Returns the refusal that an upgraded node gives while its cluster still has nodes of an earlier release.
    pub fn not_finalized(ticket: u64) -> Self {
        let response = Response { result: Err(TermsError::NotFinalized.into()), receipt: Default::default() };
        let proof = Proof { error: Some(TermsError::NotFinalized), ..Proof::default() };
        Self {
            message: ServerMessage::Response { ticket, response },
            proof: Some(Box::new(proof)),
            fitness: None,
            has_lapsed: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::hyperloglog::{Sketch, SketchOp};
    use crate::data::op::{Key, Op, Request};
    use crate::ring::record::{OUTCOMES_VERSION, PROVENANCE_VERSION};

    #[test]
    fn an_earlier_release_gets_a_repeated_write_as_an_ordinary_retry() {
        let op = SketchOp::Merge(Sketch::default()).into_op();
        let retry = Request { fresh: false, ..Request::new(Key::new("k"), op) };
        let mut repeated = retry.clone();
        repeated.repeat_after_unknown();
        let frame = |request: &Request, version| {
            Outgoing::from(ClientMessage::Request { ticket: 1, request: request.clone() }).encode(version)
        };
        assert_eq!(frame(&repeated, OUTCOMES_VERSION), frame(&retry, OUTCOMES_VERSION));
        assert_ne!(frame(&repeated, PROVENANCE_VERSION), frame(&retry, PROVENANCE_VERSION));
    }

    #[test]
    fn an_earlier_release_gets_the_released_message_or_none() {
        let message = ClientMessage::Request { ticket: 1, request: Request::new(Key::new("k"), Op::Get) };
        let encode = |terms| Outgoing::Message { message: message.clone(), terms: Some(terms) }.encode(6);
        let none = ClientTerms::default;
        assert_eq!(encode(ClientTerms { serial: Some(false), ..none() }), Some(codec::encode(&message)));
        assert_eq!(encode(ClientTerms { serial: Some(true), ..none() }), None);
        assert_eq!(encode(ClientTerms { max_age_ms: Some(1), ..none() }), None);
        assert_eq!(encode(ClientTerms { session: Some(Default::default()), ..none() }), None);
        assert_eq!(encode(ClientTerms { if_equal: Some(Bytes::new()), ..none() }), None);
    }
}
