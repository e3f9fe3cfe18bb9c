//! Serves the requests of `tidewater user`, which do the same as `ACL LIST`, `ACL SETUSER` and `ACL DELUSER`.

use super::{Access, Caller, ChangeError};
use crate::data::acl::{Action, DEFAULT_USER, Denial};
use crate::net::link::Link;
use crate::net::task;
use crate::wire::admin::AdminReply;
use crate::wire::users::{UsersReply, UsersRequest};

/// The most requests that a node serves at once.
pub(super) const REQUESTS_MAX: usize = 16;
/// Users are added to a page until it has this many bytes.
const PAGE_BYTES: usize = 16 << 10;

impl Access {
    /// Serves a request from `link` in a new task, and passes the answer to `reply`.
    pub(in crate::host) fn serve(
        &self,
        link: &Link,
        request: UsersRequest,
        reply: impl FnOnce(AdminReply) + Send + 'static,
    ) {
        if !link.is_admin() {
            return reply(AdminReply::NotAdmin);
        }
        let Ok(permit) = self.shared.admin_requests.clone().try_acquire_owned() else {
            return reply(AdminReply::Users(failure(ChangeError::Busy)));
        };
        let caller = self.link(link).running(request.command());
        task::spawn(async move {
            reply(AdminReply::Users(caller.access().answer(&caller, request).await.unwrap_or_else(failure)));
            drop(permit);
        });
    }

    async fn answer(&self, caller: &Caller, request: UsersRequest) -> Result<UsersReply, ChangeError> {
        caller.authorize(Action::Admin, request.command())?;
        let count = match request {
            UsersRequest::List { after } => return Ok(self.page(&after)?),
            UsersRequest::Set { name, rules } => self.set_user(caller, name.as_bytes(), &rules).await.map(|()| 1)?,
            UsersRequest::Delete { names } => self.delete_users(caller, &names).await?,
        };
        Ok(UsersReply::Changed { count: count as u64, warnings: self.risks() })
    }

    fn page(&self, after: &str) -> Result<UsersReply, Denial> {
        let (users, mut page, mut bytes) = (self.current(), Vec::new(), 0);
        if !users.is_complete {
            return Err(Denial::NotReady);
        }
        for (name, user) in users.by_name.iter().filter(|(name, _)| name.as_str() > after) {
            let rules = self.describe(name, user);
            bytes += name.len() + rules.len();
            page.push((name.clone(), rules));
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(UsersReply::Page(page))
    }

    /// Describes the reasons why the current rules may not have the effect that the operator expects.
    fn risks(&self) -> Vec<String> {
        let (users, pending, mut risks) = (self.users(), self.pending_members(), Vec::new());
        if !pending.is_empty() {
            risks.push(format!(
                "{} may lack the change, and enforce the old rules until it arrives",
                pending.join(", ")
            ));
        }
        let default = users.get(DEFAULT_USER).filter(|user| user.is_enabled && user.is_unrestricted());
        if users.len() > 1 && default.is_some_and(|user| self.needs_no_password(DEFAULT_USER, user)) {
            risks.push("the user `default` has every right and needs no password".to_owned());
        }
        risks
    }
}

fn failure(error: ChangeError) -> UsersReply {
    let text = format!("{} {error}", error.word());
    match error {
        ChangeError::Unconfirmed { .. } | ChangeError::Stopped => UsersReply::Unconfirmed(text),
        _ => UsersReply::Refused(text),
    }
}
