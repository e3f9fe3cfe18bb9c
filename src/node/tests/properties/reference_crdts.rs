//! Compares Tidewater's sets, counters and siblings with the independent implementations in the `crdts` crate.
//!
//! Three isolated owners each run random operations at level `one`, and random pairs reconnect until they converge. A
//! reference replica beside each owner runs the same operations and merges at the same points. Every owner must agree
//! with its reference replica after every step.

use bytes::Bytes;
use crdts::{CmRDT, CvRDT, MVReg, Orswot, PNCounter};
use proptest::prelude::*;

use super::Cluster;
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
use crate::data::op::{Op, Reply};

const OWNERS: usize = 3;

/// Runs an operation on one owner and returns the reply.
type Owner<'a> = &'a mut dyn FnMut(Op) -> Reply;

/// A `crdts` type that corresponds to one of Tidewater's data types.
trait Reference: CvRDT + Clone + Default {
    /// Makes the same change, selected by `choice`, on this reference replica and on the owner numbered `actor`.
    fn mutate(&mut self, actor: usize, choice: u8, owner: Owner);

    /// Returns the values of this reference replica and those of the owner, in any order.
    fn values(&self, owner: Owner) -> (Vec<Bytes>, Vec<Bytes>);
}

impl Reference for Orswot<Bytes, usize> {
    fn mutate(&mut self, actor: usize, choice: u8, owner: Owner) {
        // Few distinct members, so that additions and removals of the same member are often concurrent.
        let member = Bytes::from(format!("m{}", choice % 3));
        let members = vec![member.clone()];
        if choice < 150 {
            self.apply(self.add(member, self.read_ctx().derive_add_ctx(actor)));
            owner(Op::SetAdd { members });
        } else {
            let observed = self.contains(&member).derive_rm_ctx();
            self.apply(self.rm(member, observed));
            owner(Op::SetRemove { members });
        }
    }

    fn values(&self, owner: Owner) -> (Vec<Bytes>, Vec<Bytes>) {
        let Reply::Members(members) = owner(Op::SetMembers) else { panic!("expected members") };
        (self.read().val.into_iter().collect(), members)
    }
}

impl Reference for PNCounter<usize> {
    fn mutate(&mut self, actor: usize, choice: u8, owner: Owner) {
        let by = i64::from(choice) - 100;
        let steps = by.unsigned_abs();
        self.apply(if by < 0 { self.dec_many(actor, steps) } else { self.inc_many(actor, steps) });
        owner(Op::Increment { by: Decimal::from_integer(by), integer: true });
    }

    fn values(&self, owner: Owner) -> (Vec<Bytes>, Vec<Bytes>) {
        let Reply::Value(text) = owner(Op::Get) else { panic!("expected a value") };
        (vec![self.read().to_string().into()], vec![text.unwrap_or_else(|| "0".into())])
    }
}

impl Reference for MVReg<Bytes, usize> {
    fn mutate(&mut self, actor: usize, choice: u8, owner: Owner) {
        let value = Bytes::from(format!("{actor}:{choice}"));
        self.apply(self.write(value.clone(), self.read_ctx().derive_add_ctx(actor)));
        let Reply::Siblings { context, .. } = owner(Op::SiblingsGet) else { panic!("expected siblings") };
        owner(Op::SiblingsPut { value, context: Some(context) });
    }

    fn values(&self, owner: Owner) -> (Vec<Bytes>, Vec<Bytes>) {
        let Reply::Siblings { values, .. } = owner(Op::SiblingsGet) else { panic!("expected siblings") };
        (self.read().val, values)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Mutate {
        at: usize,
        choice: u8,
    },
    /// Connects this owner with the next one until they converge.
    Converge {
        at: usize,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..OWNERS, any::<u8>()).prop_map(|(at, choice)| Step::Mutate { at, choice }),
        1 => (0..OWNERS).prop_map(|at| Step::Converge { at }),
    ];
    proptest::collection::vec(step, 1..40)
}

fn run_locally(cluster: &mut Cluster, node: usize, op: Op) -> Reply {
    let one = Consistency { read: Level::Count(1), write: Level::Count(1), ..Consistency::default() };
    cluster.ask_with(node, one, op).result.expect("an isolated owner answers at level one")
}

fn compare<R: Reference>(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let mut cluster = Cluster::in_sync(OWNERS);
    let mut references = vec![R::default(); OWNERS];
    for (number, step) in steps.into_iter().enumerate() {
        // The owners are still isolated after a mutation.
        if cluster.unreachable.len() < OWNERS - 1 {
            (0..OWNERS).for_each(|node| cluster.cut_off(&[node]));
        }
        match step {
            Step::Mutate { at, choice } => {
                references[at].mutate(at, choice, &mut |op| run_locally(&mut cluster, at, op));
            }
            Step::Converge { at } => {
                let next = (at + 1) % OWNERS;
                cluster.cut_off(&[at, next]);
                cluster.pass(3);
                let theirs = references[next].clone();
                references[at].merge(theirs);
                references[next] = references[at].clone();
            }
        }
        for (at, reference) in references.iter().enumerate() {
            let (mut expected, mut actual) = reference.values(&mut |op| run_locally(&mut cluster, at, op));
            expected.sort();
            actual.sort();
            prop_assert_eq!(actual, expected, "owner {} after step {}", at, number);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_set_behaves_like_an_orswot(steps in steps()) {
        compare::<Orswot<Bytes, usize>>(steps)?;
    }

    #[test]
    fn a_counter_behaves_like_a_pn_counter(steps in steps()) {
        compare::<PNCounter<usize>>(steps)?;
    }

    #[test]
    fn siblings_behave_like_a_multi_value_register(steps in steps()) {
        compare::<MVReg<Bytes, usize>>(steps)?;
    }
}
