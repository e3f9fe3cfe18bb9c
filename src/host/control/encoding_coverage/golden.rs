//! Finds the type of each line in the golden files, and decodes the line's bytes as that type.

use std::path::Path;

use serde::de::value::Error;

use super::reader::Coverage;
use super::{entries, read};
use crate::data::consistency::Level;
use crate::data::failure::Code;
use crate::data::hyperloglog::SketchOp;
use crate::data::list::ListOp;
use crate::data::op::{Condition, DeadlineCondition, Kind, Op, Outcome, Reply, RequestError, ScanRequest, SetExpiry};
use crate::data::path::Component;
use crate::data::row::{Put, Row};
use crate::data::sorted::SortedOp;
use crate::data::stream::StreamOp;
use crate::data::stream_group::{GroupOp, GroupReply};
use crate::data::terms::TermsError;
use crate::ring::record::{Phase, Record};
use crate::wire::admin::{AdminFrame, AdminReply, AdminRequest};
use crate::wire::bundle::Verdict;
use crate::wire::carriers::scope::{Summary, Window};
use crate::wire::carriers::stretch::{Outline, Stretch};
use crate::wire::client::{ClientMessage, ClientMessageV7, ServerMessage, ServerMessageV7};
use crate::wire::control::{ControlBody, HandoverBody};
use crate::wire::fault::{Doom, FaultOrder, NetworkFault};
use crate::wire::feed::Changes;
use crate::wire::levels::LevelBody;
use crate::wire::message::{Answer, Body, Collection, Question, Refusal, Role, Rows, Scope};
use crate::wire::peer_frame::PeerFrame;
use crate::wire::proxy::ProxyMessage;
use crate::wire::relay::RelayMessage;
use crate::wire::serial::SerialBody;
use crate::wire::unit::{Claim, Envelope};
use crate::wire::users::UsersMessage;

type Decoder = fn(&mut Coverage, &[u8]) -> Result<(), Error>;
type Phases = [Phase; 6];
type PathAndRow = (crate::data::path::Path, Row);

/// Returns the decoder of a type that a whole line may have. The types inside it need no entry.
fn decoder(name: &str) -> Option<Decoder> {
    macro_rules! decoders {
        ($($type:ident)*) => {
            match name {
                $(stringify!($type) => Some(Coverage::add::<$type>),)*
                _ => None,
            }
        };
    }
    decoders! {
        AdminFrame AdminReply AdminRequest Answer Body Changes Claim ClientMessage ClientMessageV7 Code Collection Component
        Condition ControlBody DeadlineCondition Doom Envelope FaultOrder GroupOp GroupReply HandoverBody
        Kind Level LevelBody ListOp
        NetworkFault Op Outcome Outline PathAndRow PeerFrame Phases ProxyMessage Put Question Record Refusal
        RelayMessage Reply RequestError Role Row Rows ScanRequest Scope SerialBody ServerMessage ServerMessageV7
        SetExpiry SketchOp SortedOp StreamOp Stretch Summary TermsError UsersMessage Verdict Window
    }
}

/// The files whose lines begin with a label instead of a type. `label=Type` gives the type of that line and of the
/// following ones, and `label=` skips them.
const LABELLED: &[(&str, &str)] = &[
    (
        "version-6/encodings.txt",
        "phases=Phases data-of-epoch-0= data=PeerFrame ask-status=AdminFrame publish=PeerFrame stored-users= \
         users-summary=PeerFrame backup-locate=AdminFrame traced=PeerFrame",
    ),
    ("version-7/encodings.txt", "compare=PeerFrame snapshot-head= with-contexts=PeerFrame confirm-dots=AdminFrame"),
    ("version-7/membership.txt", "founder=PeerFrame recover-command=AdminRequest"),
    (
        "version-7/levels.txt",
        "record=Record add-policy=AdminRequest hints-for=AdminReply request=ClientMessageV7 response=ServerMessageV7 \
         levels=PeerFrame",
    ),
    (
        "version-7/commands.txt",
        "script-0=ProxyMessage serial-0=SerialBody level-0=LevelBody list-0=ListOp claim-0=Claim \
         terms-error-0=TermsError stretch-0=Stretch outline-0=Outline stored-vote=",
    ),
    (
        "version-8/commands.txt",
        "script-0=ProxyMessage serial-0=SerialBody level-0=LevelBody frame-0=PeerFrame context-0=LevelBody \
         survey-0=SerialBody op-0=Op",
    ),
    (
        "version-8/policies.txt",
        "record=Record set-levels=AdminRequest request=ClientMessageV7 response=ServerMessageV7",
    ),
];

/// Returns the cases that the golden files cover together.
pub(super) fn coverage() -> Coverage {
    let (root, mut coverage) = (Path::new("tests/compat"), Coverage::default());
    let mut add = |name: &str, hex: &str| {
        let decode = decoder(name).unwrap_or_else(|| panic!("add {name} to `decoder` in {}", file!()));
        let bytes = hex::decode(hex).expect("hex digits");
        decode(&mut coverage, &bytes).unwrap_or_else(|error| panic!("cannot decode {name} {hex}: {error}"));
    };
    // This file also has lines for stored types, and for each struct inside a message.
    let first_release = read(&root.join("release/encodings.txt"));
    lines(&first_release).filter(|(name, _)| decoder(name).is_some()).for_each(|(name, hex)| add(name, hex));
    for (file, types) in LABELLED {
        let mut name = "";
        for (label, hex) in lines(&read(&root.join(file))) {
            name = types.split(' ').find_map(|entry| entry.strip_prefix(label)?.strip_prefix('=')).unwrap_or(name);
            if !name.is_empty() {
                add(name, hex);
            }
        }
    }
    for file in entries(root).iter().map(|folder| folder.join("messages.txt")).filter(|file| file.exists()) {
        lines(&read(&file)).for_each(|(name, hex)| add(name, hex));
    }
    coverage
}

/// Returns the first two words of each line.
fn lines(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().map(|line| {
        let mut words = line.split(' ');
        words.next().zip(words.next()).unwrap_or_else(|| panic!("malformed line: {line}"))
    })
}
