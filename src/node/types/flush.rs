//! Removes the entries of a key that were written before a flush began.

use super::needs::{Handling, OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, page};
use crate::data::clock::{Hlc, Stamp};
use crate::data::flush::{FlushOp, KeyPart};
use crate::data::id::Incarnation;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::row::{Put, Row};
use crate::wire::message::{Collection, Scope};

impl DataType for FlushOp {
    fn needs(&self) -> Needs {
        Needs::removal(OwnRows::All, PreRead::Observes).with(Handling::KeepsTimestamp)
    }

    fn scope(&self, _: Reach) -> Scope {
        match self.part {
            KeyPart::Members => page(Collection::Members, self.from, self.limit),
            KeyPart::Fields => page(Collection::Fields, self.from, self.limit),
            KeyPart::Rest => Scope::Rest,
        }
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        true
    }

    fn answer(&self, found: &Found) -> Reply {
        Reply::MemberPage { members: Vec::new(), next: found.next }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let rows = facts.object.rows.iter();
        let old = Object::new(rows.filter_map(|(path, row)| Some((path.clone(), self.cutoff.covered(row)?))));
        out.remove_all(&old);
        for effect in out.list.iter_mut().flat_map(|mutation| &mut mutation.effects) {
            if let Some(Put::Register { stamp, .. }) = &mut effect.put
                && let Some(value) = old.rows.get(&effect.path).and_then(Row::stamp)
            {
                *stamp = just_after(value, stamp.incarnation);
            }
        }
        Ok(self.answer(&facts.found()))
    }

    fn duplicate_reply(&self, _: &Found, _: &Traces) -> Option<Reply> {
        Some(Reply::MemberPage { members: Vec::new(), next: (self.part != KeyPart::Rest).then_some(self.from) })
    }
}

/// Returns the timestamp of the tombstone for a string with the timestamp `value`. The current time would also defeat a newer
/// `SET` that the pre-read has missed. That `SET` may have the very next time too, so the shortened writer ID loses the tie.
fn just_after(value: Stamp, writer: Incarnation) -> Stamp {
    Stamp { hlc: Hlc(value.hlc.0 + 1), incarnation: Incarnation(writer.0 >> 32) }
}
