//! The clients' totals, and the assertions about deliveries that are stricter than the checker's rules.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mortarmq_client::{Delivery, Published};
use mortarmq_testbed::workload::{Observer, id_of};
use mortarmq_types::{Cause, DeliveryId};

/// The clients' observations in one run. Groups are named `TOPIC/GROUP`.
#[derive(Default)]
pub(crate) struct Record {
    inner: Mutex<Inner>,
}

/// Totals since the start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) publishes: u64,
    pub(crate) settles: u64,
    /// The confirmed acks of each group.
    pub(crate) acks: HashMap<String, u64>,
}

/// One message in one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Job {
    pub(crate) group: String,
    pub(crate) partition: u16,
    pub(crate) seq: u64,
}

#[derive(Default)]
struct Inner {
    last: HashMap<Job, LastDelivery>,
    delivery_ids: HashSet<DeliveryId>,
    /// Each group's keys with a nacked or released message. Later messages of such a key are redelivered too.
    disturbed: HashSet<(String, Vec<u8>)>,
    released: HashSet<DeliveryId>,
    repeated: Vec<(Job, Cause)>,
    last_kill: Option<Instant>,
    counts: Counts,
}

struct LastDelivery {
    id: DeliveryId,
    at: Instant,
    lease_ms: u32,
}

impl Record {
    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts.clone()
    }

    /// Kills the broker and returns the totals at that moment.
    pub(crate) fn kill(&self, kill: impl FnOnce()) -> Counts {
        let counts = self.counts();
        kill();
        self.lock().last_kill = Some(Instant::now());
        counts
    }

    pub(crate) fn giving_up(&self, group: String, delivery: &Delivery, is_nack: bool) {
        let mut inner = self.lock();
        if !is_nack {
            inner.released.insert(delivery.delivery_id);
        }
        if !delivery.key.is_empty() {
            inner.disturbed.insert((group, delivery.key.to_vec()));
        }
    }

    pub(crate) fn gave_up(&self) {
        self.lock().counts.settles += 1;
    }

    /// A sample of redelivered messages, with their causes.
    pub(crate) fn some_repeated(&self, most: usize) -> Vec<(Job, Cause)> {
        let inner = self.lock();
        let step = (inner.repeated.len() / most).max(1);
        inner.repeated.iter().step_by(step).take(most).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // A failed assertion elsewhere must not hide behind a poisoned lock.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Record {
    fn on_send(&self, _id: &str) {
        self.lock().counts.sent += 1;
    }

    fn on_confirm(&self, _id: &str, _called: Instant, _published: &Published) {
        self.lock().counts.publishes += 1;
    }

    fn on_delivery(&self, group: &str, delivery: &Delivery) {
        let job = Job { group: group.to_owned(), partition: delivery.partition.get(), seq: delivery.seq.get() };
        let id = delivery.delivery_id;
        let mut inner = self.lock();

        // The history omits a message without an id, and the checker compares delivery ids only within a group.
        assert!(id_of(&delivery.value).is_some(), "P1: {job:?} was never sent: {}", delivery.value.escape_ascii());
        assert!(inner.delivery_ids.insert(id), "P10: {id:?} was used before");
        inner.assert_cause(&job, delivery);

        let last = LastDelivery { id, at: Instant::now(), lease_ms: delivery.lease_ms };
        if inner.last.insert(job.clone(), last).is_some() {
            inner.repeated.push((job, delivery.cause));
        }
    }

    fn on_ack(&self, group: &str, _delivery: &Delivery) {
        let mut inner = self.lock();
        *inner.counts.acks.entry(group.to_owned()).or_default() += 1;
        inner.counts.settles += 1;
    }
}

impl Inner {
    /// P7: a kill alone loses no delivery and ends no lease, because the consumer resumes and the broker resends.
    fn assert_cause(&self, job: &Job, delivery: &Delivery) {
        let cause = delivery.cause;
        let is_disturbed = self.disturbed.contains(&(job.group.clone(), delivery.key.to_vec()));

        // The checker allows any delivery to go missing. Here one may only if it waited in the client for an earlier
        // message of its key that was redelivered, or if a kill ended its consumer's session.
        let Some(last) = self.last.get(job).filter(|last| delivery.previous == Some(last.id)) else {
            let may_have_missed = is_disturbed || (cause == Cause::ConsumerLost && self.last_kill.is_some());
            assert!(cause == Cause::First || may_have_missed, "P7: {job:?} comes as {cause} after a missing delivery");
            return;
        };

        // A history dates a pushed delivery from the first credit, so late in a run the checker accepts these causes.
        let is_true = match cause {
            // A delivery from a dead session may reach its handler late, after waiting in the client for its key.
            Cause::ConsumerLost => self.last_kill.is_some_and(|kill| kill + HELD_IN_CLIENT >= last.at),
            Cause::LeaseExpired => last.at.elapsed() + SLACK >= Duration::from_millis(last.lease_ms.into()),
            Cause::Released => self.released.contains(&last.id) || is_disturbed,
            _ => return,
        };
        assert!(is_true, "P7: {job:?} comes again as {cause}, which is not true");
    }
}

/// How long a client may hold a delivery before passing it to the handler.
const HELD_IN_CLIENT: Duration = Duration::from_secs(5);
/// The allowed delay between an event and this process reading its clock.
const SLACK: Duration = Duration::from_secs(1);
