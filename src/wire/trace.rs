//! Trace context: the W3C `traceparent` text that clients send, and the form in which nodes pass it to each other.

use serde::{Deserialize, Serialize};

use super::message::Ticket;

/// Identifies one span of a sampled trace. Work done on behalf of that span names it as the parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceContext {
    pub(crate) trace_id: [u8; 16],
    pub(crate) span_id: [u8; 8],
}

/// Attaches a trace to one request in a peer frame. `ticket` identifies the request among the frame's messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TracedTicket {
    pub ticket: Ticket,
    /// The sender's span that waits for the reply.
    pub parent: TraceContext,
}

/// A client's trace context and sampling decision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TraceParent {
    pub context: TraceContext,
    pub is_sampled: bool,
}

impl TraceParent {
    /// Parses `version-trace_id-span_id-flags`. As the standard requires, a version above 0 may append further fields.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = text.splitn(5, |byte| *byte == b'-');
        let [version] = field(fields.next()?)?;
        let context = TraceContext { trace_id: field(fields.next()?)?, span_id: field(fields.next()?)? };
        let [flags] = field(fields.next()?)?;
        let is_valid = version != 0xff
            && (version > 0 || fields.next().is_none())
            && context.trace_id != [0; 16]
            && context.span_id != [0; 8];
        is_valid.then_some(Self { context, is_sampled: flags & 1 != 0 })
    }
}

/// Decodes exactly `N` bytes of lower-case hexadecimal.
fn field<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.iter().any(u8::is_ascii_uppercase)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "000102030405060708090a0b0c0d0e0f-1011121314151617";

    fn parse(text: &str) -> Option<TraceParent> {
        TraceParent::parse(text.as_bytes())
    }

    #[test]
    fn a_traceparent_gives_the_ids_and_the_sampling_decision() {
        let parent = parse(&format!("00-{IDS}-01")).unwrap();
        assert_eq!((parent.context.trace_id[15], parent.context.span_id[0], parent.is_sampled), (15, 16, true));
        assert!(!parse(&format!("00-{IDS}-02")).unwrap().is_sampled);
        assert_eq!(parse(&format!("01-{IDS}-01-more")), Some(parent), "a later version may add fields");
    }

    #[test]
    fn malformed_traceparents_are_rejected() {
        for text in [
            String::new(),
            format!("00-{IDS}"),
            format!("00-{IDS}-1"),
            format!("00-{IDS}-01-more"),
            format!("ff-{IDS}-01"),
            format!("00-{}-01", IDS.to_uppercase()),
            format!("00-{}-1011121314151617-01", "0".repeat(32)),
            format!("00-{}-{}-01", "1".repeat(32), "0".repeat(16)),
        ] {
            assert_eq!(parse(&text), None, "{text}");
        }
    }
}
