//! Formats the preview of `tidewater layout recover`.

use serde_json::{Value, json};

use crate::admin::format::{columns, count, counted};
use crate::admin::layout::RecoveryPlan;
use crate::ring::layout::Member;

/// Returns the preview. `apply` is the command that carries the recovery out.
pub(super) fn text(plan: &RecoveryPlan, apply: &str) -> String {
    let row = |member: &Member, outcome: &str| vec![member.name.clone(), member.quic.clone(), outcome.to_owned()];
    let mut rows = vec![["NODE", "ADDRESS", "OUTCOME"].map(str::to_owned).to_vec()];
    let survivor = |member| row(member, if plan.has_moved(member) { "survives at a new address" } else { "survives" });
    rows.extend(plan.after.active().map(survivor));
    rows.extend(plan.lost().map(|member| row(member, "is lost, and will be fenced")));
    format!(
        "Recovery {}\n\n{}\n{}\n\nNothing has changed yet. To carry out the recovery:\n  {apply}\n",
        plan.hash,
        columns(&rows),
        consequences(plan)
    )
}

pub(super) fn json(plan: &RecoveryPlan) -> Value {
    let losses = plan.after.losses();
    json!({
        "hash": plan.hash.to_string(), "survivors": names(plan.after.active()), "lost": names(plan.lost()),
        "moved": names(plan.recovery.moved.iter()), "new_stores": plan.new_stores, "aborts_change": plan.aborts_change,
        "partitions": {
            "total": plan.after.layout.partitions, "minority_lost": losses.minority, "quorum_lost": losses.quorum,
            "all_lost": losses.all,
        },
        "warnings": warnings(plan),
    })
}

/// Describes what the recovery gives up, and what the operator must check first.
pub(super) fn consequences(plan: &RecoveryPlan) -> String {
    format!(
        "Consequences:\n  {}\n\nMake sure that these nodes are stopped, and not merely cut off: {}.\nA fenced node can \
         return only with an empty data directory.",
        warnings(plan).join("\n  "),
        names(plan.lost()).join(", ")
    )
}

fn warnings(plan: &RecoveryPlan) -> Vec<String> {
    let (losses, total) = (plan.after.losses(), count(plan.after.layout.partitions.into()));
    let shares = [
        (losses.all, "every owner: their keys are lost"),
        (losses.quorum, "a quorum of owners: writes acknowledged at `quorum` may be lost"),
        (losses.minority, "less than a quorum of owners: writes that a quorum of owners holds are kept"),
    ];
    let describe =
        |(partitions, loss): (u32, _)| format!("{} of {total} partitions lose {loss}.", count(partitions.into()));
    let mut warnings: Vec<String> =
        shares.into_iter().filter(|(partitions, _)| *partitions > 0).map(describe).collect();
    warnings.push("Every write, deletion and change to a user that no survivor holds is undone.".to_owned());
    if !plan.new_stores.is_empty() {
        let names = plan.new_stores.join(", ");
        warnings.push(format!(
            "{names} started on an empty or restored disk, and may lack writes acknowledged before that."
        ));
    }
    if plan.aborts_change {
        warnings.push("The layout change in progress is aborted.".to_owned());
    }
    let target = plan.after.target();
    let members = target.members.iter().filter(|member| plan.after.is_active(member.id)).count() as u64;
    if members < u64::from(target.replicas) {
        let replicas = counted(members, "replica");
        warnings.push(format!("Each key has {replicas} instead of {} until you add nodes.", target.replicas));
    }
    warnings.extend(plan.after.unmet_policies(target).iter().map(|unmet| format!("Afterwards, {unmet}.")));
    warnings
}

fn names<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<&'a str> {
    members.map(|member| member.name.as_str()).collect()
}
