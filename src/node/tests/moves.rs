//! Requests during a layout change in which a member is down.

use super::harness::numbered;
use super::*;
use crate::data::op::RequestError;
use crate::ring::record::{Change, Phase};

#[test]
fn a_strict_write_names_the_owner_of_the_other_layout_that_it_lacks() {
    for phase in [Phase::Dual, Phase::CatchUp, Phase::Switch] {
        // The first two nodes own the key, and the third takes the place of the second in the other layout.
        let mut cluster = Cluster::with_layout(numbered(3, 2, 1));
        let first = Record::first((*cluster.view.layout).clone());
        let mut other = first.layout.successor();
        other.members.retain(|member| member.id != cluster.id(1));
        let record = Record { epoch: 1, change: Some(Change { phase, other }), ..first };
        cluster.view = View::of_record(&record).all_up();
        cluster.isolate(Some(2));
        let strict = Consistency { owners_only: true, ..Consistency::default() };
        let missing = vec![cluster.view.name_of(cluster.id(2)).to_owned()];
        let wanted = RequestError::Unavailable { needed: 2, reachable: 2, missing };
        assert_eq!(cluster.ask_with(0, strict, put("v")).result, Err(wanted), "{phase:?}");
    }
}
