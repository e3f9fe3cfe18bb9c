//! The encoding of a causal context: its version vector, and the intervals of dots after a gap.

use crdts::VClock;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Context, Interval};
use crate::data::id::{Dot, Incarnation};

#[derive(Serialize, Deserialize)]
#[serde(rename = "Context")]
struct Encoded<Clock> {
    clock: Clock,
    /// The first dot of each interval, and the number of dots that follow it.
    cloud: Vec<(Dot, u64)>,
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let cloud = self.intervals.iter().map(|(first, last)| (*first, last - first.counter)).collect();
        Encoded { clock: &self.clock, cloud }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Encoded::<VClock<Incarnation>> { clock, cloud } = Encoded::deserialize(deserializer)?;
        let mut context = Context { clock, ..Context::default() };
        for (Dot { incarnation, counter: first }, following) in cloud {
            let last = first.checked_add(following).ok_or_else(|| D::Error::custom("an interval of dots overflows"))?;
            context.insert_interval(Interval { incarnation, first, last });
        }
        Ok(context)
    }
}
