//! Warnings about changes to users that succeed but leave a risk: a revocation that some members lack, and the loss of
//! the last administrator. They go to the logs, because client libraries accept only Redis's replies to such a change.

use std::collections::BTreeMap;

use super::{Access, Caller, lock};
use crate::data::acl::table::Table;
use crate::data::acl::user::User;
use crate::data::id::NodeId;

/// Members, with their names.
pub(super) type MemberNames = BTreeMap<NodeId, String>;

/// Returns true if changing a user from `before` to `after` takes away a password or a right, or ends its logins.
pub(super) fn is_revocation(before: &User, after: &User) -> bool {
    before.logouts != after.logouts || !before.is_within(after)
}

/// Warns that the `members` have not confirmed a revocation, which concerns the named `users`.
pub(super) fn warn_of_unconfirmed(caller: &Caller, users: &[String], members: &MemberNames) {
    let members: Vec<&str> = members.values().map(String::as_str).collect();
    let text = format!(
        "the revocation for {} has not reached {}; a node keeps allowing the old access until it receives the change \
         (see ACL PENDING)",
        users.join(", "),
        members.join(", ")
    );
    warn(caller, &text);
}

pub(super) fn warn_of_lockout(caller: &Caller) {
    warn(
        caller,
        "the last administrator is gone: no user can log in and run ACL SETUSER; to create one, use `tidewater user \
         set` with an admin certificate, or restart a node with --set acl.restore_default=true",
    );
}

fn warn(caller: &Caller, text: &str) {
    tracing::warn!("{text}");
    caller.audit("acl warning", text);
}

impl Access {
    /// Returns true if a user of `table` can log in to this node over RESP and change users.
    pub(super) fn has_administrator(&self, table: &Table) -> bool {
        table.users().iter().any(|(name, user)| {
            let has_login = !user.passwords.is_empty()
                || self.needs_no_password(name, user)
                || self.has_configured_passwords(name, user);
            user.is_enabled && has_login && user.may_run("acl|setuser")
        })
    }

    /// Returns the sorted names of the members that may lack a change to users that was made on this node.
    pub(crate) fn pending_members(&self) -> Vec<String> {
        let mut names: Vec<String> = lock(&self.shared.pending).values().cloned().collect();
        names.sort_unstable();
        names
    }
}
