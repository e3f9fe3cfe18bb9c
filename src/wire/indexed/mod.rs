//! The reads that a replica answers from an index, instead of from named rows.
//!
//! Each is a variant of [`Scope`](super::message::Scope). The replica replies with the key's expiry rows, the rows that the index
//! selects, and a [`Description`] of what it has found.

pub(crate) mod expired;
pub(crate) mod group;
pub(crate) mod holdings;
pub(crate) mod stretch;
pub(crate) mod window;

use serde::{Deserialize, Serialize};

use self::group::Report;
use self::holdings::Holdings;
use self::stretch::Outline;
use self::window::Summary;

/// What a replica reports about its reply to an indexed read, besides the rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Description {
    Summary(Summary),
    Outline(Outline),
    Report(Report),
    Holdings(Holdings),
}

impl Description {
    pub fn summary(&self) -> Option<&Summary> {
        if let Self::Summary(summary) = self { Some(summary) } else { None }
    }

    pub fn outline(&self) -> Option<&Outline> {
        if let Self::Outline(outline) = self { Some(outline) } else { None }
    }

    pub fn report(&self) -> Option<&Report> {
        if let Self::Report(report) = self { Some(report) } else { None }
    }

    pub fn holdings(&self) -> Option<&Holdings> {
        if let Self::Holdings(holdings) = self { Some(holdings) } else { None }
    }
}
