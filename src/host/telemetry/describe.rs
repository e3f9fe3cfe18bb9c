//! Text for operations, keys and receipts in logs, traces and metrics.

use std::fmt::Write;

use crate::data::acl::printable;
use crate::data::consistency::{Ack, Receipt};
use crate::data::id::NodeId;
use crate::data::op::{Op, Request};
use crate::data::step::StepOp;
use crate::ring::view::View;

/// Keys are shortened to this many bytes.
pub(super) const KEY_BYTES_MAX: usize = 128;

/// Returns a key as printable ASCII. Other bytes are escaped, and a long key ends in `...`.
pub(crate) fn key_text(key: &[u8]) -> String {
    printable(key, KEY_BYTES_MAX)
}

/// Returns the names of `nodes`, separated by commas.
pub(super) fn names(nodes: &[NodeId], view: &View) -> String {
    nodes.iter().map(|node| view.name_of(*node)).collect::<Vec<_>>().join(",")
}

/// Returns the nodes that answered, as in `n1,n4(for n3)`.
pub(super) fn acks(receipt: &Receipt, view: &View) -> String {
    let describe = |ack: &Ack| match ack.stand_in_for {
        None => view.name_of(ack.node).to_owned(),
        Some(owner) if owner == ack.node => format!("{}(catching up)", view.name_of(owner)),
        Some(owner) => format!("{}(for {})", view.name_of(ack.node), view.name_of(owner)),
    };
    receipt.acks.iter().map(describe).collect::<Vec<_>>().join(",")
}

/// Returns a receipt in one line, as in `coordinator=n1 needed=2 acks=n1,n2 missing=n3`.
pub(super) fn receipt_text(receipt: &Receipt, view: &View) -> String {
    let coordinator = receipt.coordinator.map_or("none", |node| view.name_of(node));
    let mut text = format!("coordinator={coordinator} needed={} acks={}", receipt.needed, acks(receipt, view));
    let lists = [("missing", &receipt.missing), ("disagreed", &receipt.disagreed), ("repaired", &receipt.repaired)];
    for (name, nodes) in lists.into_iter().filter(|(_, nodes)| !nodes.is_empty()) {
        let _ = write!(text, " {name}={}", names(nodes, view));
    }
    let flags = [
        ("degraded", receipt.is_degraded()),
        ("stamped-again", receipt.stamped_again),
        ("duplicate", receipt.duplicate),
        ("unchanged", receipt.unchanged),
    ];
    for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
        let _ = write!(text, " {name}");
    }
    text
}

/// Defines [`OP_NAMES`] and [`op_index`] from one list, so that they cannot disagree.
macro_rules! operations {
    ($($variant:ident $name:literal),+ $(,)?) => {
        enum OpIndex { $($variant,)+ SortedSet, HyperLogLog, List, Stream, Transaction }

        /// The name of each kind of operation.
        pub(super) const OP_NAMES: &[&str] = &[$($name,)+ "sorted_set", "hyperloglog", "list", "stream", "transaction"];

        /// Returns the position of the operation's name in [`OP_NAMES`].
        #[inline]
        pub(super) fn op_index(request: &Request) -> usize {
            let index = match request.op {
                _ if request.action.is_some() => OpIndex::Transaction,
                Op::Sorted(_) => OpIndex::SortedSet,
                Op::HyperLogLog(_) => OpIndex::HyperLogLog,
                Op::List(_) => OpIndex::List,
                Op::Stream(_) | Op::Group(_) => OpIndex::Stream,
                Op::Flush(_) => OpIndex::Delete,
                Op::Step(StepOp::ConfirmKey | StepOp::ConfirmMembers(_)) => OpIndex::Exists,
                Op::Step(StepOp::RemoveAllButOne { .. } | StepOp::RemoveLast { .. }) | Op::FinishDelete => OpIndex::DeleteRest,
                Op::SetQuickLength => OpIndex::SetLength,
                Op::HashQuickLength => OpIndex::HashLength,
                $(Op::$variant { .. } => OpIndex::$variant),+
            };
            index as usize
        }
    };
}

operations! {
    Kind "kind", Kinds "kinds", Exists "exists", Deadline "expiry", SetDeadline "set_expiry", Delete "delete",
    Get "get", Set "set", GetDelete "get_delete", GetExpire "get_expire", Append "append", Increment "increment",
    SetAdd "set_add", SetRemove "set_remove", SetMembers "set_members", SetPage "set_page", SetContains "set_contains",
    SetLength "set_length", SetPick "set_pick", HashSet "hash_set", HashGet "hash_get", HashAll "hash_all",
    HashPage "hash_page", HashRemove "hash_remove", HashLength "hash_length", HashIncrement "hash_increment",
    SiblingsGet "siblings_get", SiblingsPut "siblings_put", FlagGet "flag_get", FlagSet "flag_set",
    SetPageRemove "set_page_remove", HashPageRemove "hash_page_remove", DeleteRest "delete_rest",
}

pub(in crate::host) fn op_name(request: &Request) -> &'static str {
    OP_NAMES[op_index(request)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_become_short_printable_text() {
        assert_eq!(key_text(b"a\n\"\xff\x1b"), r#"a\n\"\xff\x1b"#);
        assert_eq!(key_text(&[b'k'; 1_000]), format!("{}...", "k".repeat(KEY_BYTES_MAX)));
    }
}
