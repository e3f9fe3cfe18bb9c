//! An authenticated client, and the check of its actions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::denials::Reason;
use super::{Access, Origin, lock};
use crate::data::acl::commands::Scope;
use crate::data::acl::user::User;
use crate::data::acl::{Action, Denial, Missing, catalog, equivalent, printable};
use crate::data::id::hash64;
use crate::data::op::Op;
use crate::wire::proxy::Delegation;

/// The longest part of a key or channel name that an error message or a log shows.
const OBJECT_BYTES_MAX: usize = 128;

/// How a client proved its identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// The user needed no password.
    Nothing,
    /// A password from the node's configuration.
    ConfiguredPassword,
    /// One of the user's stored passwords.
    Password,
    /// Another node has authenticated the client, and records its refusals.
    Delegation,
    /// A certificate that names the user.
    UserCertificate,
    /// A certificate that names no user. Its rights do not depend on the table of users.
    Certificate { is_admin: bool },
}

/// A cached copy of the logged-in client's [`User`]. It is refreshed when the user table changes.
struct Rights {
    /// The version of the node's user table from which this copy was taken, or `None` before the first copy.
    version: Option<u64>,
    /// The value of [`User::logouts`] when the client logged in; a change of that counter ends the login. `None` until
    /// this node has the complete user table.
    logouts: Option<u64>,
    /// `None` if the user is missing or disabled, or the login has ended.
    user: Option<Arc<User>>,
    is_complete: bool,
    is_unrestricted: bool,
}

struct Inner {
    access: Access,
    name: String,
    origin: Origin,
    proof: Proof,
    rights: Mutex<Rights>,
    has_unrecorded_refusal: AtomicBool,
}

/// An authenticated client, and the command for which its actions are checked. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Caller(Arc<Inner>, Scope);

/// Returns the Redis command that does the same as `op`, if there is one.
fn equivalent_command(op: &Op) -> Option<&'static str> {
    let is_step =
        matches!(op, Op::Flush(_) | Op::Step(_) | Op::FinishDelete | Op::SetQuickLength | Op::HashQuickLength);
    if is_step { None } else { equivalent::command(op.operation()) }
}

impl Caller {
    pub(super) fn new(access: &Access, name: String, origin: Origin, proof: Proof, logouts: Option<u64>) -> Self {
        let rights = Rights { version: None, logouts, user: None, is_complete: false, is_unrestricted: false };
        let (rights, has_unrecorded_refusal) = (Mutex::new(rights), AtomicBool::new(false));
        Self(
            Arc::new(Inner { access: access.clone(), name, origin, proof, rights, has_unrecorded_refusal }),
            Scope::Unnamed,
        )
    }

    /// Describes the login to another node that is to act for it. Returns `None` if it is not that of a valid user.
    pub(crate) fn delegation(&self) -> Option<Delegation> {
        self.with_rights(|rights| {
            let (user, logouts) = (rights.user.as_deref()?, rights.logouts.filter(|_| rights.is_complete)?);
            let rules = (!rights.is_unrestricted).then(|| hash64(format!("{user:?}").as_bytes()));
            Some(Delegation { name: self.name().into(), logouts, rules })
        })
    }

    /// Returns the client that another node has authenticated, unless this node has other rules for its user.
    pub(crate) fn delegated(access: &Access, login: &Delegation, origin: Origin) -> Option<Self> {
        let caller = Self::new(access, login.name.clone(), origin, Proof::Delegation, Some(login.logouts));
        (caller.delegation().as_ref() == Some(login)).then(|| caller.within(Scope::Step))
    }

    /// Returns true if a [delegated](Self::delegated) client was refused an action.
    pub(crate) fn has_unrecorded_refusal(&self) -> bool {
        self.0.has_unrecorded_refusal.load(Ordering::Relaxed)
    }

    /// Returns this client with its actions checked in `scope`.
    pub(crate) fn within(&self, scope: Scope) -> Self {
        Self(self.0.clone(), scope)
    }

    /// Returns this client with its actions checked as those of a Redis command.
    pub(crate) fn running(&self, command: &'static str) -> Self {
        self.within(Scope::Command(command))
    }

    /// Returns this client with its actions checked as those of the Redis command that is equivalent to `op`.
    pub(crate) fn performing(&self, op: &Op) -> Self {
        let has_rules = self.with_rights(|rights| rights.user.as_deref().is_some_and(User::has_command_rules));
        self.within(has_rules.then(|| equivalent_command(op)).flatten().map_or(Scope::Unnamed, Scope::Command))
    }

    /// Returns true if `op` is a step of a Redis command, and reads no stored value.
    pub(crate) fn only_inspects(&self, op: &Op) -> bool {
        self.1 == Scope::Step && equivalent_command(op).is_some_and(catalog::only_inspects)
    }

    /// Returns the user's name, or `certificate:NAME` for a certificate that names no user.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn access(&self) -> &Access {
        &self.0.access
    }

    /// Checks an action against the current rules, and records a refusal. `what` names the command or route.
    pub(crate) fn authorize(&self, action: Action<'_>, what: &str) -> Result<(), Denial> {
        let name = self.name();
        let (reason, object, denial) = match self.evaluate(action) {
            Ok(Ok(())) => return Ok(()),
            Err(Denial::NotReady) => return Err(Denial::NotReady),
            Err(denial) => (Reason::Login, printable(what.as_bytes(), OBJECT_BYTES_MAX), denial),
            Ok(Err(Missing::Category(category))) => {
                let (what, category) = (printable(what.as_bytes(), OBJECT_BYTES_MAX), category.name());
                let text = format!("User {name} has no permissions to run the '{what}' command: it needs @{category}");
                (Reason::Command, what, Denial::Forbidden(text))
            }
            Ok(Err(Missing::Command(command))) => {
                let text = format!("User {name} has no permissions to run the '{command}' command");
                (Reason::Command, command.to_owned(), Denial::Forbidden(text))
            }
            Ok(Err(Missing::Key(key))) => {
                let key = printable(key, OBJECT_BYTES_MAX);
                let text = format!("User {name} has no permissions to access the '{key}' key");
                (Reason::Key, key, Denial::Forbidden(text))
            }
            Ok(Err(Missing::Channel(channel))) => {
                let channel = printable(channel, OBJECT_BYTES_MAX);
                let text = format!("User {name} has no permissions to access the '{channel}' channel");
                (Reason::Channel, channel, Denial::Forbidden(text))
            }
        };
        match self.0.proof {
            Proof::Delegation => self.0.has_unrecorded_refusal.store(true, Ordering::Relaxed),
            _ => self.0.access.shared.denials.record(reason, object, name.as_bytes(), self.0.origin),
        }
        Err(denial)
    }

    /// Like [`Caller::authorize`], but records nothing. Use it to filter the keys of a scan.
    pub(crate) fn allows(&self, action: Action<'_>) -> bool {
        matches!(self.evaluate(action), Ok(Ok(())))
    }

    /// Returns true if the caller may currently perform every action.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.with_rights(|rights| rights.is_unrestricted)
    }

    /// Writes an administrative action of this caller to the audit log. `detail` must contain no secret.
    pub(crate) fn audit(&self, action: &str, detail: &str) {
        self.0.access.shared.audit.record(self.name(), self.0.origin, action, detail);
    }

    /// Returns the outer error if the login is not usable, and the inner error if the user lacks a right.
    fn evaluate<'a>(&self, action: Action<'a>) -> Result<Result<(), Missing<'a>>, Denial> {
        self.with_rights(|rights| match &rights.user {
            _ if rights.is_unrestricted => Ok(Ok(())),
            None if rights.is_complete => Err(Denial::Revoked),
            None => Err(Denial::NotReady),
            // An operator must be able to see why a node does not serve.
            Some(_) if !rights.is_complete && !matches!(action, Action::Connect | Action::Monitor) => {
                Err(Denial::NotReady)
            }
            Some(_) if action == Action::Maintain && matches!(self.0.proof, Proof::Certificate { .. }) => Ok(Ok(())),
            Some(user) => Ok(user.permits_in(self.1, action)),
        })
    }

    fn with_rights<T>(&self, read: impl FnOnce(&Rights) -> T) -> T {
        let mut rights = lock(&self.0.rights);
        let version = Some(self.0.access.shared.version.load(Ordering::Acquire));
        if rights.version != version {
            rights.version = version;
            self.refresh(&mut rights);
            rights.is_unrestricted = rights.is_complete && rights.user.as_deref().is_some_and(User::is_unrestricted);
        }
        read(&rights)
    }

    fn refresh(&self, rights: &mut Rights) {
        let Inner { access, name, proof, .. } = &*self.0;
        if let Proof::Certificate { is_admin } = *proof {
            (rights.user, rights.is_complete) = (Some(Arc::new(User::of_certificate(is_admin))), true);
            return;
        }
        let users = access.current();
        let is_valid = |user: &User| match (*proof, rights.logouts) {
            (Proof::UserCertificate, _) => true,
            (_, Some(logouts)) => user.logouts == logouts,
            // The login preceded the complete table, which may not accept its proof.
            (Proof::Nothing, None) => access.needs_no_password(name, user),
            (Proof::ConfiguredPassword, None) => access.has_configured_passwords(name, user),
            (_, None) => false,
        };
        let user = users.by_name.get(name).filter(|user| user.is_enabled && is_valid(user)).cloned();
        if users.is_complete {
            // No user reaches the highest count, so a login that has ended stays ended.
            rights.logouts = Some(user.as_ref().map_or(u64::MAX, |user| user.logouts));
        }
        (rights.user, rights.is_complete) = (user, users.is_complete);
    }
}
