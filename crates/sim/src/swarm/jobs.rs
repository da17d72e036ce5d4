//! Plan generation for cancels, reschedules, postponements, task workers, parents and tenants. It uses a separate RNG stream, so other plans are unaffected.

use mortarmq_util::Rng;

use crate::plan::{FaultKind, Part, Plan, Settings};

/// Adds them to seven plans in sixteen.
pub(super) fn add(settings: &mut Settings) {
    if !matches!(settings.seed % 16, 5 | 6 | 9..=13) {
        return;
    }

    let mut rng = Rng::stream(settings.seed, 110);
    settings.job_changes_percent = *rng.pick(&[5, 20]);
    settings.postpone_percent = *rng.pick(&[2, 8]);
}

/// Adds the calls of task workers to one plan in four.
pub(super) fn add_workers(settings: &mut Settings) {
    if !matches!(settings.seed % 256, 128..192) {
        return;
    }

    let mut rng = Rng::stream(settings.seed, 112);
    settings.workers_percent = *rng.pick(&[50, 100]);
    settings.job_changes_percent = settings.job_changes_percent.max(10);
}

/// Adds jobs with children to one plan in four, and a task with tenants to one in sixteen.
pub(super) fn add_applications(plan: &mut Plan) {
    match plan.settings.seed % 256 {
        160..224 => plan.settings.parents = 1,
        240.. => plan.settings.tenants = 1,
        _ => return,
    }

    // Their jobs need their records and histories, and a single node can repair neither.
    if plan.settings.nodes == 1 {
        let is_lost = |part| matches!(part, Part::Segment | Part::Index | Part::Ledger);
        plan.faults.retain(|fault| !matches!(fault.kind, FaultKind::Rot { part, .. } if is_lost(part)));
    }
}
