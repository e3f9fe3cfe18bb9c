//! Runs a command on several keys of one slot, such as `RENAME` or `LMOVE`, in one step at their owner.
//!
//! The command travels as a script with a single call (`remote`). Other commands at that owner thus see none of its writes or all.

use std::sync::LazyLock;

use bytes::Bytes;

use super::order::common_slot;
use super::runner::Runner;
use super::script::{Invocation, Origin};
use super::step::ReadyCommand;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::lua;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, Code, ErrorReply};
use crate::api::resp::session::{Server, Session};
use crate::data::op::RequestError;
use crate::wire::unit::ScriptId;

const SOURCE: &[u8] = b"-- one command\nreturn redis.pcall(unpack(ARGV))";
static ID: LazyLock<ScriptId> = LazyLock::new(|| lua::digest(SOURCE));

impl ReadyCommand {
    /// Returns the script call that runs this command with its `arguments`, if the command has several keys in one slot and database.
    /// A script has no retries, so a command with the client's operation ID gets none.
    pub fn as_script(&self, arguments: &[Bytes], session: &Session, server: &Server) -> Option<Box<Invocation>> {
        let namespace = session.client.namespace();
        let fits = self.terms.op_id.is_none()
            && self.keys.len() > 1
            && self.keys.iter().all(|key| key.namespace == namespace)
            && common_slot(&self.keys).is_some();
        fits.then(|| {
            let keys = Vec::from_iter(self.keys.iter().map(|key| key.bytes.clone()));
            let mut call = Invocation::of(*ID, (&keys, arguments), self.terms, session, server);
            (call.origin, call.is_new) = (Origin::Command, true);
            Box::new(call)
        })
    }
}

impl Runner {
    /// Returns the command's own reply, or `None` if the command has left no trace and must take the locks of its keys.
    pub(super) async fn run_in_one_step(&mut self, call: &mut Invocation, guarantees: &Guarantees) -> Option<Answer> {
        let answer = self.run_at_owner(call, &Bytes::from_static(SOURCE), guarantees).await?;
        let Err(ErrorReply { code: Code::Script, text, .. }) = answer else { return Some(answer) };
        // A blocked `BLMOVE` needs the cause.
        let wrong_type = ErrorReply::from(RequestError::WrongType);
        Some(if text == wrong_type.text { Err(wrong_type) } else { Ok(Frame::Error(text)) })
    }
}
