//! Plan generation for links. It uses a separate RNG stream, so plans without links are unaffected.

use mortarmq_util::Rng;

use crate::plan::{Action, Anchor, Fault, FaultKind, Plan, Step};

/// Adds children to every third plan, if its apply version has links.
pub(super) fn add(plan: &mut Plan) {
    let settings = &mut plan.settings;
    if settings.seed % 3 != 2 {
        return;
    }
    let mut rng = Rng::stream(settings.seed, 50);
    settings.children = *rng.pick(&[1, 1, 2, 3]);
    settings.created_children = rng.below(2);
    settings.child_partitions = *rng.pick(&[0, 6, 1, 5]);
    share_operations(plan, &mut rng);
    (0..plan.settings.children).for_each(|child| attach_and_detach(plan, child, &mut rng));
    // After an outage, a wrong wall clock may shorten a link's delay, and a history cannot show by how much.
    if plan.steps.iter().any(|step| matches!(step.what, Action::Attach { delay_ms: 1.., .. })) {
        plan.faults.retain(|fault| !matches!(fault.kind, FaultKind::ClockJump { .. }));
    }
}

/// Directs some admin operations at children. Only a child that its members declare can be deleted and come back.
fn share_operations(plan: &mut Plan, rng: &mut Rng) {
    let settings = &plan.settings;
    for step in &mut plan.steps {
        let child = rng.below(settings.children);
        let topic = match &mut step.what {
            Action::Change { topic, .. } => topic,
            Action::Redrive { topic, .. }
            | Action::Purge { topic, .. }
            | Action::Replay { topic, .. }
            | Action::Delete { topic }
                if child >= settings.created_children =>
            {
                topic
            }
            _ => continue,
        };
        if rng.one_in(3) {
            *topic = settings.topics + child;
        }
    }
}

/// Attaches a child at the start or under load. Each detach follows a publish, so that messages are leased or not yet
/// copied.
fn attach_and_detach(plan: &mut Plan, child: u64, rng: &mut Rng) {
    let end_us = plan.settings.work_ms * 1000;
    let attach = |at_us, rng: &mut Rng| {
        let delay_ms = *rng.pick(&[0, 0, 0, 30, 700, 4_000]);
        Step { at_us, what: Action::Attach { child, delay_ms } }
    };
    let times =
        |is_it: fn(Action) -> bool| plan.steps.iter().filter(move |step| is_it(step.what)).map(|step| step.at_us);
    let publishes: Vec<u64> = times(|action| matches!(action, Action::Publish { .. })).collect();
    // Deleting a topic ends its links too.
    let mut ends: Vec<u64> = times(|action| matches!(action, Action::Delete { .. })).collect();
    plan.steps.push(attach(if rng.coin() { 0 } else { rng.below(end_us / 2) }, rng));
    for _ in 0..*rng.pick(&[0, 1, 1, 6]) {
        let at_us = *rng.pick(&publishes) + rng.below(5_000);
        plan.steps.push(Step { at_us, what: Action::Detach { child } });
        ends.extend((!rng.one_in(4)).then_some(at_us));
        if !plan.faults.is_empty() && rng.one_in(3) {
            let kind = if plan.settings.nodes > 1 && rng.coin() {
                FaultKind::HandOver
            } else {
                FaultKind::Kill { down_ms: 30 }
            };
            plan.faults.push(Fault { node: 0, anchor: Anchor::At(at_us + rng.below(2_000)), kind });
        }
    }
    for at_us in ends {
        plan.steps.push(attach(at_us + *rng.pick(&[10_000, 300_000, 2_000_000]), rng));
    }
}
