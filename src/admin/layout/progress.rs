//! Summarizes how far a layout change has come.

use std::fmt;
use std::time::Duration;

use super::Survey;
use crate::admin::format;
use crate::data::collect::CollectTree;
use crate::ring::layout::Member;
use crate::ring::record::{Phase, Record};

/// The share of a layout change's progress, in thousandths, assigned to the copy phase. Other phases move little data.
const COPY_PERMILLE: u64 = 900;

/// The progress of a layout change over all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChangeProgress {
    /// The current phase. `None` before the phases (a member is evicted, but its removal has not begun) and after them
    /// (the change has ended, but some members do not know yet).
    pub phase: Option<Phase>,
    /// The version of the layout that the cluster will have.
    pub target: u64,
    /// The finished share of the change, in thousandths.
    pub permille: u32,
    pub bytes_per_second: u64,
    /// The slowest member's estimate for the current phase. `None` if a member that has work left gives no estimate.
    pub time_left: Option<Duration>,
    /// The names of the members that have not finished the current phase, and without which it cannot end.
    pub waiting_for: Vec<String>,
    /// The names of the members that do not answer.
    pub down: Vec<String>,
    /// The names of the members in `waiting_for` that have too little disk space to accept data.
    pub disk_full: Vec<String>,
    /// The names of the members without which the change proceeds.
    pub absent: Vec<String>,
}

impl ChangeProgress {
    /// Returns the progress that `survey` shows, or `None` if the cluster is stable and all answering members know it.
    pub(crate) fn of(survey: &Survey) -> Option<Self> {
        let record = &survey.record;
        let current = |member: &Member| survey.status(member).filter(|status| status.record.epoch == record.epoch);
        // A member that lacks only a newer policy or cluster version has no layout change to finish.
        let has_layout = |own: &Record| own.is_stable() && own.layout == record.layout;
        let is_done = |member: &Member| current(member).is_some_and(|status| status.is_done);
        // The members list one that is down as absent within moments, so no operator needs to act on it.
        let will_be_absent = |member: &Member| record.may_be_absent(member.id) && survey.status(member).is_none();
        let is_absent = |member: &Member| record.is_absent(member.id) || will_be_absent(member);
        let skipped = record.active().filter(|member| is_absent(member) && !is_done(member));
        let needed = record.indispensable(&skipped.map(|member| member.id).collect_tree());
        let is_spared = |member: &Member| is_absent(member) && !needed.contains(&member.id);
        let is_awaited = |member: &&Member| match record.is_stable() {
            _ if is_spared(member) => false,
            true => survey.status(member).is_some_and(|status| !status.is_retired && !has_layout(&status.record)),
            false => !is_done(member),
        };
        let waiting_for: Vec<String> = record.active().filter(is_awaited).map(|member| member.name.clone()).collect();
        if record.is_stable() && waiting_for.is_empty() {
            return None;
        }
        let statuses = || record.active().filter_map(current);
        let partitions: u64 = statuses().map(|status| u64::from(status.partitions)).sum();
        let copied: u64 = statuses().map(|status| u64::from(status.partitions) * u64::from(status.permille)).sum();
        let later_phases = Phase::ALL.len() as u64 - 1;
        let permille = match record.phase() {
            None if record.is_stable() => 999,
            None => 0,
            Some(Phase::Copy) => copied.checked_div(partitions).unwrap_or(0) * COPY_PERMILLE / 1_000,
            Some(phase) => COPY_PERMILLE + (1_000 - COPY_PERMILLE) * (phase as u64 - 1) / later_phases,
        };
        let down = survey.down();
        let full = record.active().filter(|member| waiting_for.contains(&member.name) && survey.is_disk_full(member));
        let disk_full: Vec<String> = full.map(|member| member.name.clone()).collect();
        let estimates = statuses().filter(|status| status.partitions_left > 0).map(|status| status.time_left_ms);
        let is_stalled = !disk_full.is_empty() || down.iter().any(|name| waiting_for.contains(name));
        let estimates = estimates.collect::<Option<Vec<u64>>>().filter(|_| !is_stalled);
        Some(Self {
            phase: record.phase(),
            target: record.target().version + u64::from(record.change.is_none() && !record.is_stable()),
            permille: permille as u32,
            bytes_per_second: statuses().filter(|status| !status.is_done).map(|status| status.bytes_per_second).sum(),
            time_left: estimates.and_then(|estimates| estimates.into_iter().max()).map(Duration::from_millis),
            waiting_for,
            down,
            disk_full,
            absent: record.active().filter(|member| is_spared(member)).map(|member| member.name.clone()).collect(),
        })
    }

    /// Returns the names of the members that are down, and for which the change waits.
    pub(crate) fn awaited_down(&self) -> Vec<&str> {
        self.down.iter().filter(|name| self.waiting_for.contains(name)).map(String::as_str).collect()
    }

    /// Returns the name of the phase, or of the step before or after the phases.
    pub(crate) fn step(&self) -> &'static str {
        self.phase.map_or(if self.permille == 0 { "starting" } else { "finishing" }, Phase::name)
    }
}

/// Formats one line, such as `copy, 40 % done, 12.0 MiB/s, about 8.0 s left, waiting for n4`.
impl fmt::Display for ChangeProgress {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}, {} % done", self.step(), self.permille / 10)?;
        if self.bytes_per_second > 0 {
            write!(out, ", {}/s", format::bytes(self.bytes_per_second))?;
        }
        if let Some(left) = self.time_left {
            write!(out, ", about {} left", format::duration(Duration::from_secs(left.as_secs() + 1)))?;
        }
        let name = |name: &String| match (self.down.contains(name), self.disk_full.contains(name)) {
            (true, _) => format!("{name} (down)"),
            (false, true) => format!("{name} (disk full)"),
            (false, false) => name.clone(),
        };
        if !self.absent.is_empty() {
            write!(out, ", without {}", self.absent.join(", "))?;
        }
        match self.waiting_for.iter().map(name).collect::<Vec<_>>() {
            names if names.is_empty() => Ok(()),
            names => write!(out, ", waiting for {}", names.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::Layout;
    use crate::ring::record::Command;
    use crate::ring::record::tests::layout;

    /// Returns the successive cluster records while `b` and `c` join `a`, from the copy phase to the change's end.
    fn records() -> Vec<Record> {
        let before = Record::first(layout(3, &["a"])).successor();
        let next = Layout { members: layout(3, &["a", "b", "c"]).members, ..before.layout.successor() };
        std::iter::successors(before.after(&Command::Apply(next), |_| true).ok(), Record::advanced).collect()
    }

    fn with_late_member(newest: &Record, at_b: &Record) -> Survey {
        Survey::sample(newest, |status| {
            if status.member.name == "b" {
                status.record = at_b.clone();
            }
        })
    }

    #[test]
    fn a_new_epoch_alone_is_no_layout_change() {
        let first = Record::first(layout(3, &["a", "b"]));
        let agreed = first.successor();
        let survey = with_late_member(&agreed, &first);
        assert!(survey.has_late_members());
        assert_eq!(ChangeProgress::of(&survey), None);
    }

    #[test]
    fn the_slowest_member_decides_the_time_left() {
        let mut survey = Survey::sample(&records()[0], |status| {
            (status.permille, status.time_left_ms) = match &status.member.name[..] {
                "b" => (750, Some(1_500)),
                "c" => (250, Some(7_500)),
                _ => return,
            };
            (status.is_done, status.partitions, status.partitions_left, status.bytes_per_second) = (false, 8, 4, 512);
        });
        let line = |survey: &Survey| ChangeProgress::of(survey).expect("a change").to_string();
        assert_eq!(line(&survey), "copy, 45 % done, 1.0 KiB/s, about 8.0 s left, waiting for b, c");
        survey.replies.remove("c:1");
        assert!(line(&survey).ends_with("512 B/s, waiting for b, c (down)"), "{}", line(&survey));
    }

    #[test]
    fn a_change_ends_when_every_member_that_answers_has_the_stable_record() {
        let records = records();
        let permille = |record| ChangeProgress::of(&Survey::sample(record, |_| ())).map(|progress| progress.permille);
        let expected = [Some(0), Some(900), Some(920), Some(940), Some(960), Some(980), None];
        assert_eq!(records.iter().map(permille).collect::<Vec<_>>(), expected);
        let mut late = with_late_member(&records[6], &records[5]);
        assert_eq!(ChangeProgress::of(&late).expect("b is late").to_string(), "finishing, 99 % done, waiting for b");
        late.replies.remove("b:1");
        assert_eq!(ChangeProgress::of(&late), None);
    }
}
