//! Describes a user for `ACL LIST`, `ACL GETUSER` and `tidewater user list`.

use super::Access;
use crate::data::acl::rules;
use crate::data::acl::user::User;

impl Access {
    /// Returns the words that say whether `user`, whose name is `name`, can log in to this node without a stored password.
    pub(crate) fn flags(&self, name: &str, user: &User) -> Vec<&'static str> {
        let mut flags = vec![if user.is_enabled { "on" } else { "off" }];
        flags.extend(self.needs_no_password(name, user).then_some("nopass"));
        flags.extend(self.has_configured_passwords(name, user).then_some("resp.passwords"));
        flags
    }

    /// Returns a user's flags, the fingerprints of its passwords, and its rights.
    pub(crate) fn describe(&self, name: &str, user: &User) -> String {
        let passwords: String = user.fingerprints().map(|fingerprint| " #".to_owned() + &fingerprint).collect();
        let rights = [user.key_rules(), user.channel_rules(), user.category_rules()].concat();
        format!("{}{passwords} {}", self.flags(name, user).join(" "), rules::describe(&rights))
    }
}
