//! The form in which commands travel to the owner that runs them in one step.

use bytes::Bytes;

use crate::api::resp::protocol::frame::Version;
use crate::wire::codec;

/// The arguments of some commands, and the protocol on which the shape of their replies depends.
pub(super) struct CommandList {
    pub version: Version,
    pub commands: Vec<Vec<Bytes>>,
}

impl CommandList {
    /// Returns the list as the one argument of a script's call.
    pub fn encode(&self) -> [Bytes; 1] {
        [codec::encode(&(self.version == Version::Three, &self.commands))]
    }

    pub fn decode(arguments: &[Bytes]) -> Option<Self> {
        let [encoded] = arguments else { return None };
        let (is_resp3, commands): (bool, _) = codec::decode(encoded, encoded.len()).ok()?;
        Some(Self { version: if is_resp3 { Version::Three } else { Version::Two }, commands })
    }
}
