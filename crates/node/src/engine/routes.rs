//! Admission of routes, alone or in a transaction.
//!
//! Apply decides where a message goes. The leader matches it beforehand, so that its batch is charged for every copy and also
//! has the `Deliver` and `Feed` commands of the targets. A binding that changes in between only costs a commit.

use mortarmq_calls::refusal::not_leader;
use mortarmq_calls::{Failure, GroupSettles, Request};
use mortarmq_shard::apply::COPY_OVERHEAD_BYTES;
use mortarmq_shard::command::{Commit, ITEMS_MAX, Route, Settle};
use mortarmq_shard::exchange::MATCH_STEPS_MAX;
use mortarmq_shard::{PublishRun, State};
use mortarmq_types::{MonotonicTime, TopicIncarnation};
use mortarmq_wire::ErrorCode;

use crate::api::address::ReplySlot;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

/// A route that the leader has matched.
struct Matched {
    targets: Vec<TopicIncarnation>,
    /// What the matching and the further copies cost a batch.
    charged_bytes: usize,
}

impl Engine {
    /// Adds as many routes as the open batch can take, and at least one. The others are first in line for the next batch.
    pub(crate) fn add_routes(&mut self, now: MonotonicTime, to: ReplySlot, mut run: PublishRun) -> Result<(), Failure> {
        self.check_disk(&run)?;

        let mut admitted = 0;
        for route in run.routes() {
            let mut steps = MATCH_STEPS_MAX;
            match self.match_route(&route, &mut steps) {
                Ok(matched) => self.charge(&matched),
                Err(failure) if admitted == 0 => return Err(failure),
                Err(_) => break,
            }
            admitted += 1;
            if self.writes.batch().is_full() {
                break;
            }
        }

        let proposer = self.writes.proposer_mut();
        if let Some(rest) = run.split_off(admitted) {
            proposer.park_first(now, to.plus(admitted.into()), Request::Publish(rest));
        }
        proposer.open.add_routes(&run, WaiterKind::Connection(to));
        Ok(())
    }

    pub(crate) fn add_commit(
        &mut self,
        to: ReplySlot,
        settles: Vec<GroupSettles>,
        run: Option<&PublishRun>,
    ) -> Result<(), Failure> {
        // A new leader's state may lack a group, whose settles would then pass for those of a deleted one.
        if !self.base.is_ready() {
            return Err(not_leader(None));
        }
        if let Some(run) = run {
            self.check_disk(run)?;
        }

        let commit = Commit {
            settles: settles.into_iter().filter_map(|settle| resolve(self.base.state(), settle)).collect(),
            routes: run.into_iter().flat_map(PublishRun::routes).collect(),
        };
        if commit.item_count() > ITEMS_MAX {
            let text = format!("a transaction may hold at most {ITEMS_MAX} messages and settles; commit more often");
            return Err(Failure::new(ErrorCode::TooLarge, text));
        }

        // Nothing is charged before all have passed: a batch that is full of charges alone would never close.
        let mut steps = MATCH_STEPS_MAX;
        let matches = commit.routes.iter().map(|route| self.match_route(route, &mut steps));
        for matched in matches.collect::<Result<Vec<_>, _>>()? {
            self.charge(&matched);
        }
        self.writes.proposer_mut().open.add_commit(commit, WaiterKind::Connection(to));
        Ok(())
    }

    /// Repeats the early checks, because the copies of a few parked bytes can be far more than the disk keeps up with.
    fn check_disk(&mut self, run: &PublishRun) -> Result<(), Failure> {
        self.base.refusal_for_space().or_else(|| self.refusal_for_lag(run.count.into())).map_or(Ok(()), Err)
    }

    /// Finds a route's targets, and checks that the disk can take its copies.
    fn match_route(&self, route: &Route, steps_left: &mut u32) -> Result<Matched, Failure> {
        let steps = *steps_left;
        // Only apply refuses a route for its targets, because this one may be a repeat, or follow a change that is not applied yet.
        let targets = self.base.state().route_targets(route, steps_left).unwrap_or_default();

        let copy_bytes = targets.len().saturating_sub(1) * (route.record.record.len() + COPY_OVERHEAD_BYTES as usize);
        self.base.check_space_for_copies(copy_bytes as u64)?;
        Ok(Matched { targets, charged_bytes: copy_bytes + (steps - *steps_left) as usize * STEP_BYTES })
    }

    fn charge(&mut self, matched: &Matched) {
        for target in &matched.targets {
            self.writes.expect_copies(*target, 1);
        }
        self.writes.proposer_mut().open.charge(matched.charged_bytes);
    }
}

/// Returns `None` if the group was deleted, and its leases with it.
fn resolve(state: &State, GroupSettles { group, items }: GroupSettles) -> Option<Settle> {
    let group_id = *state.topics.get(&group.topic)?.groups.get(&group.name)?;
    Some(Settle { group: group_id, items })
}

/// The charge for a matching step. Four of the costliest routes fill a batch.
const STEP_BYTES: usize = 16;
