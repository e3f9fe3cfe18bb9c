//! Access control on a running node: logins, the check of each request, and the logs.
//!
//! ```text
//!  frontend --login, anonymous, link--> Caller --authorize(Action)--> allowed, or a Denial (recorded for ACL LOG)
//!                                         ^ reads the current users
//!  ACL SETUSER, peers' messages --> task: node::users, fsync --> publishes the users
//! ```
//!
//! A [`Caller`] holds no rights of its own. It reads them again whenever the users have changed, so a change applies to
//! the next command of every open connection.

mod admin;
mod audit;
mod caller;
mod change;
mod denials;
mod describe;
mod login;
pub(super) mod quic;
mod task;
#[cfg(test)]
mod tests;
mod throttle;
mod warnings;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Semaphore, mpsc};

use crate::data::acl::DEFAULT_USER;
use crate::data::acl::password::Secret;
use crate::data::acl::user::User;
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::host::locks::lock_anyway as lock;
use crate::host::options::HostSettings;
use crate::node::users::UsersState;
use crate::wire::users::UsersMessage;

pub(crate) use caller::Caller;
pub(crate) use change::ChangeError;
pub(crate) use denials::DenialEntry;
pub(super) use task::{RunningUsersTask, UsersTask};

/// The protocol over which a client is connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Resp,
    Http,
    Quic,
}

impl fmt::Display for Protocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Resp => "resp",
            Self::Http => "http",
            Self::Quic => "quic",
        })
    }
}

/// Where a client's requests come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub protocol: Protocol,
    pub address: Option<SocketAddr>,
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(out, "protocol={} addr={address}", self.protocol),
            None => write!(out, "protocol={} addr=?", self.protocol),
        }
    }
}

/// The users that are in force on this node.
struct Users {
    by_name: BTreeMap<String, Arc<User>>,
    /// False while this node, having started with an empty store, may still lack users ([`UsersState::is_complete`]).
    is_complete: bool,
}

struct Shared {
    users: Mutex<Arc<Users>>,
    /// Rises after each change of `users`, so that a caller can validate its copy without the lock.
    version: AtomicU64,
    /// The setting `acl.restore_default`.
    restores_default: bool,
    suspect_secrets: usize,
    /// The queue of the task that replicates the users. `None` without a cluster.
    inputs: Option<mpsc::Sender<task::Input>>,
    /// The members that have not confirmed a change made on this node, and have not reported equal users since. It
    /// starts with all other members, because confirmations are not stored.
    pending: Mutex<warnings::MemberNames>,
    /// One permit for each request of `tidewater user` that may be in flight.
    admin_requests: Arc<Semaphore>,
    throttle: throttle::Throttle,
    hasher: login::Hasher,
    denials: denials::DenialLog,
    audit: audit::AuditLog,
}

/// A frontend's reference to the access rules of its node. Cheap to clone; it does not keep the store open.
#[derive(Clone)]
pub struct Access {
    shared: Arc<Shared>,
    /// The passwords of `default` from the node's configuration.
    configured: Arc<[Secret]>,
}

impl Access {
    /// Returns false while this node, having started with an empty store, may still lack users.
    pub(super) fn has_all_users(&self) -> bool {
        self.current().is_complete
    }

    fn new(settings: &HostSettings, inputs: Option<mpsc::Sender<task::Input>>, audit: audit::AuditLog) -> Self {
        let shared = Shared {
            users: Mutex::new(Arc::new(Users { by_name: BTreeMap::new(), is_complete: false })),
            version: AtomicU64::new(0),
            restores_default: settings.restores_default_user,
            suspect_secrets: settings.suspect_secrets,
            inputs,
            pending: Mutex::default(),
            admin_requests: Arc::new(Semaphore::new(admin::REQUESTS_MAX)),
            throttle: throttle::Throttle::default(),
            hasher: login::Hasher::default(),
            denials: denials::DenialLog::default(),
            audit,
        };
        Self { shared: Arc::new(shared), configured: Vec::new().into() }
    }

    /// Returns the number of warnings about the secrets in this node's settings.
    pub(super) fn suspect_secrets(&self) -> u64 {
        self.shared.suspect_secrets as u64
    }

    /// Returns fixed access rules for a backend that is not a cluster node: only the user `default`, with `passwords`.
    pub(crate) fn standalone(passwords: &[String]) -> Self {
        let access = Self::new(&HostSettings::default(), None, audit::AuditLog::default());
        access.publish(&UsersState { is_complete: true, ..UsersState::default() });
        access.with_passwords(passwords)
    }

    /// Returns a reference to the same rules in which `passwords` take the place of the setting `resp.passwords`.
    pub(crate) fn with_passwords(&self, passwords: &[String]) -> Self {
        let configured = passwords.iter().map(|password| Secret::of(password.as_bytes())).collect();
        Self { shared: self.shared.clone(), configured }
    }

    fn publish(&self, state: &UsersState) {
        let mut users = state.table.users();
        if self.shared.restores_default {
            users.insert(DEFAULT_USER.to_owned(), User::initial_default());
        }
        let by_name = users.into_iter().map(|(name, user)| (name, Arc::new(user))).collect_tree();
        self.set_users(Users { by_name, is_complete: state.is_complete });
    }

    fn set_users(&self, users: Users) {
        *lock(&self.shared.users) = Arc::new(users);
        self.shared.version.fetch_add(1, Ordering::Release);
    }

    fn current(&self) -> Arc<Users> {
        lock(&self.shared.users).clone()
    }

    /// Returns the users that exist, by name.
    pub(crate) fn users(&self) -> BTreeMap<String, Arc<User>> {
        self.current().by_name.clone()
    }

    /// Returns true if `user`, whose name is `name`, accepts any password on this node.
    pub(crate) fn needs_no_password(&self, name: &str, user: &User) -> bool {
        user.needs_no_password && (name != DEFAULT_USER || self.configured.is_empty())
    }

    /// Returns true if `user`, whose name is `name`, accepts a password from this node's configuration.
    pub(crate) fn has_configured_passwords(&self, name: &str, user: &User) -> bool {
        name == DEFAULT_USER && user.accepts_configured && !self.configured.is_empty()
    }

    /// Returns the recent failed logins and refused actions on this node, newest first.
    pub(crate) fn denials(&self) -> Vec<DenialEntry> {
        self.shared.denials.entries()
    }

    pub(crate) fn clear_denials(&self) {
        self.shared.denials.clear();
    }

    /// Returns the numbers of failed logins and of refused actions since the node started.
    pub(crate) fn denial_counts(&self) -> (u64, u64) {
        self.shared.denials.counts()
    }

    /// Queues a peer's message. A full queue drops it, and anti-entropy repairs the loss.
    pub(super) fn receive(&self, from: NodeId, message: UsersMessage) {
        self.notify(task::Input::Message(from, message));
    }

    /// Schedules a comparison of users with a peer that has just connected.
    pub(super) fn greet(&self, peer: NodeId) {
        self.notify(task::Input::Greet(peer));
    }

    fn notify(&self, input: task::Input) {
        if let Some(inputs) = &self.shared.inputs {
            drop(inputs.try_send(input));
        }
    }
}

#[cfg(test)]
impl Access {
    /// Applies rules, separated by spaces, to a user at once and with a cheap password hash.
    pub(crate) fn add_test_user(&self, name: &str, rules: &str) {
        use crate::data::acl::rules::{self, Rule};

        let rules: Vec<Rule> = rules.split_whitespace().map(|rule| Rule::parse(rule.as_bytes()).unwrap()).collect();
        let mut by_name = self.users();
        let before = by_name.get(name).cloned().unwrap_or_default();
        by_name.insert(name.to_owned(), Arc::new(rules::apply(&before, &rules, Default::default()).unwrap()));
        self.set_users(Users { by_name, is_complete: true });
    }
}
