//! The two encodings of a causal context.
//!
//! Both start with the version vector. Cluster versions 5 and 6 then list every dot after a gap, and version 7 lists
//! intervals. Contexts are fields of released message types, whose derived `Serialize` cannot pass an argument down.
//! The codec therefore selects the encoding for a whole message through [`with_interval_encoding`].

use std::cell::Cell;

use crdts::VClock;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Context, Interval};
use crate::data::id::{Dot, Incarnation};

thread_local! {
    static USES_INTERVALS: Cell<bool> = const { Cell::new(false) };
}

/// Runs `code`, within which contexts are serialized and deserialized as intervals.
pub(crate) fn with_interval_encoding<T>(code: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            USES_INTERVALS.set(self.0);
        }
    }
    let _restore = Restore(USES_INTERVALS.replace(true));
    code()
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Context")]
struct Encoded<Clock, Item> {
    clock: Clock,
    cloud: Vec<Item>,
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let clock = &self.clock;
        if USES_INTERVALS.get() {
            let cloud = self.intervals.iter().map(|(first, last)| (*first, last - first.counter)).collect();
            Encoded { clock, cloud }.serialize(serializer)
        } else {
            Encoded { clock, cloud: self.cloud().collect() }.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Each item is a first dot and the number of dots that follow it.
        let (clock, cloud): (VClock<Incarnation>, Vec<(Dot, u64)>) = if USES_INTERVALS.get() {
            let Encoded { clock, cloud } = Encoded::deserialize(deserializer)?;
            (clock, cloud)
        } else {
            let Encoded { clock, cloud } = Encoded::deserialize(deserializer)?;
            (clock, cloud.into_iter().map(|dot| (dot, 0)).collect())
        };
        let mut context = Context { clock, ..Context::default() };
        for (Dot { incarnation, counter: first }, following) in cloud {
            let last = first.checked_add(following).ok_or_else(|| D::Error::custom("an interval of dots overflows"))?;
            context.insert_interval(Interval { incarnation, first, last });
        }
        Ok(context)
    }
}
