//! The checker's model of a first-in, first-out queue of numbered jobs.

use super::anomalies::{Clock, Finding, INVENTED, NEVER, Promise, Rule, WriteOutcome};

pub(crate) const LOST: Rule = Rule { name: "job lost", forbidden_from: Promise::Weak };
pub(crate) const RETURNED: Rule = Rule { name: "delivered job still queued", forbidden_from: Promise::Weak };
pub(crate) const REPEATED: Rule = Rule { name: "job repeated", forbidden_from: Promise::Serial };
pub(crate) const SKIPPED: Rule = Rule { name: "job skipped by a pop", forbidden_from: Promise::Serial };
pub(crate) const RULES: &[Rule] = &[LOST, RETURNED, REPEATED, SKIPPED, INVENTED];

struct Job {
    began: u32,
    acknowledged: u32,
    is_rejected: bool,
    /// True if no node can have sent the push to a second owner, which would store another copy.
    is_single: bool,
    is_delivered: bool,
}

/// The state of the queue when a pop began.
#[derive(Clone, Copy)]
pub(crate) struct Pop {
    began: u32,
    passed: u32,
}

#[derive(Default)]
pub(crate) struct Queue {
    clock: Clock,
    jobs: Vec<Job>,
    /// Completed pops prove that a serial queue holds no job that was acknowledged before this tick.
    passed: u32,
    /// The pops that keep no copy of their job, and are in flight or have an unknown outcome. Each may have taken one job
    /// that no client received. That job is then missing, or its node has put it back at the head of the queue.
    unknown_pops: usize,
    /// The jobs that were delivered out of order, which is right only if a node has put them back.
    put_back: Vec<usize>,
    waiting: usize,
}

impl Queue {
    /// The number of acknowledged jobs that should still be in the queue.
    pub(crate) fn backlog(&self) -> usize {
        self.waiting
    }

    pub(crate) fn begin_push(&mut self) -> usize {
        let began = self.clock.tick();
        self.jobs.push(Job { began, acknowledged: NEVER, is_rejected: false, is_single: false, is_delivered: false });
        self.jobs.len() - 1
    }

    pub(crate) fn end_push(&mut self, number: usize, outcome: WriteOutcome, is_single: bool) -> Option<Finding> {
        let job = &mut self.jobs[number];
        job.is_rejected = outcome == WriteOutcome::Rejected;
        if outcome == WriteOutcome::Acknowledged {
            (job.acknowledged, job.is_single) = (self.clock.tick(), is_single);
            self.waiting += usize::from(!job.is_delivered);
        }
        (job.is_rejected && job.is_delivered).then_some((INVENTED, number))
    }

    pub(crate) fn begin_pop(&mut self) -> Pop {
        Pop { began: self.clock.tick(), passed: self.passed }
    }

    /// Checks a pop that returned this job, or found the queue empty.
    pub(crate) fn end_pop(&mut self, pop: Pop, number: Option<usize>) -> Option<Finding> {
        let Some(number) = number else {
            self.passed = self.passed.max(pop.began);
            return None;
        };
        let Some(job) = self.jobs.get_mut(number).filter(|job| !job.is_rejected) else {
            return Some((INVENTED, number));
        };
        if std::mem::replace(&mut job.is_delivered, true) {
            return Some((REPEATED, number));
        }
        self.waiting -= usize::from(job.acknowledged != NEVER);
        self.passed = self.passed.max(job.began);
        let is_skipped = job.acknowledged < pop.passed;
        if is_skipped && self.put_back.len() < self.unknown_pops {
            self.put_back.push(number);
            return None;
        }
        is_skipped.then_some((SKIPPED, number))
    }

    /// Records the start of a pop that keeps no copy of its job.
    pub(crate) fn await_outcome(&mut self) {
        self.unknown_pops += 1;
    }

    /// Records that such a pop has succeeded or was rejected.
    pub(crate) fn learn_outcome(&mut self) {
        self.unknown_pops -= 1;
    }

    /// Checks the jobs that are `queued` and `in_progress` after convergence. Also returns the number of missing jobs
    /// that pops with an unknown outcome can explain.
    pub(crate) fn finish(&mut self, queued: &[usize], in_progress: &[usize]) -> (Vec<Finding>, usize) {
        let mut findings = Vec::new();
        for &number in queued {
            let pop = self.begin_pop();
            let is_single = self.jobs.get(number).is_some_and(|job| job.is_single);
            findings.extend(match self.end_pop(pop, Some(number)) {
                Some((REPEATED, _)) if is_single => Some((RETURNED, number)),
                finding => finding,
            });
        }
        for &number in in_progress {
            match self.jobs.get_mut(number).filter(|job| !job.is_rejected) {
                Some(job) => job.is_delivered = true,
                None => findings.push((INVENTED, number)),
            }
        }
        let missing = self.jobs.iter().enumerate().filter(|(_, job)| job.acknowledged != NEVER && !job.is_delivered);
        findings.extend(missing.clone().skip(self.unknown_pops).map(|(number, _)| (LOST, number)));
        let unproven = missing.count().min(self.unknown_pops);
        findings.extend(self.put_back.iter().skip(self.unknown_pops - unproven).map(|&number| (SKIPPED, number)));
        (findings, unproven)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pushed(outcomes: &[WriteOutcome]) -> Queue {
        let mut queue = Queue::default();
        for outcome in outcomes {
            let number = queue.begin_push();
            queue.end_push(number, *outcome, true);
        }
        queue
    }

    #[test]
    fn an_unknown_pop_explains_one_missing_job() {
        let mut queue = pushed(&[WriteOutcome::Unknown, WriteOutcome::Acknowledged, WriteOutcome::Acknowledged]);
        queue.await_outcome();
        assert_eq!(queue.finish(&[], &[]), (vec![(LOST, 2)], 1));
    }

    #[test]
    fn an_unknown_pop_explains_one_job_out_of_order_unless_it_explains_a_missing_one() {
        for (queued, skipped) in [(&[1, 0, 2][..], None), (&[2, 0, 1], Some(1)), (&[2, 0], Some(0))] {
            let mut queue = pushed(&[WriteOutcome::Acknowledged; 3]);
            queue.await_outcome();
            assert_eq!(queue.finish(queued, &[]).0, Vec::from_iter(skipped.map(|job| (SKIPPED, job))), "{queued:?}");
        }
    }

    #[test]
    fn a_pop_in_flight_explains_nothing_once_its_outcome_is_known() {
        let mut queue = pushed(&[WriteOutcome::Acknowledged; 2]);
        queue.await_outcome();
        for job in [1, 0] {
            let pop = queue.begin_pop();
            assert_eq!(queue.end_pop(pop, Some(job)), None);
        }
        queue.learn_outcome();
        assert_eq!(queue.finish(&[], &[]), (vec![(SKIPPED, 0)], 0));
    }

    #[test]
    fn only_pops_that_do_not_overlap_have_an_order() {
        let mut queue = pushed(&[WriteOutcome::Acknowledged; 3]);
        let [first, second] = [(); 2].map(|()| queue.begin_pop());
        assert_eq!([queue.end_pop(first, Some(2)), queue.end_pop(second, Some(0))], [None, None]);
        let third = queue.begin_pop();
        assert_eq!(queue.end_pop(third, Some(1)), Some((SKIPPED, 1)));
    }
}
