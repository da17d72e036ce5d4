//! A history with a topic of the preset `jobs`, driven as its producers, workers and leader would.

use mortarmq_shard::command::{CreateTopic, Deliver, Evict, LookAhead, Settle};
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::settings::Preset;
use mortarmq_shard::{
    BatchBuilder, ChangeJob, ChangeTopic, Command, Defaults, Grant, JobAction, Outcome, PublishRunBuilder, RecordSizes,
    Setting, SettingsPatch, SettleItem, SettleKind, Take, Times,
};
use mortarmq_types::{DeliveryId, GroupId, MemberId, Partition, ProducerId, ProducerSeq, Seq};

use super::{History, QUEUE, TOPIC};

pub(super) struct JobQueue(pub(super) History);

pub(super) type Job = (Partition, Seq);
pub(super) type Lease = (Partition, Seq, DeliveryId);

pub(super) const SIZE_BYTES: u32 = 10;
pub(super) const DAY_MS: u64 = 86_400_000;

impl JobQueue {
    /// A topic without a group. The first group that a test creates is the one that works.
    pub(super) fn new(seed: u64, defaults: Defaults, settings: &[(Setting, u64)]) -> Self {
        let mut history = History::empty(seed, defaults);
        let settings = SettingsPatch::of([&[(Setting::Preset, Preset::Jobs as u64)], settings].concat());
        history.run(&Command::CreateTopic(CreateTopic { name: "jobs".to_owned(), settings }));
        Self(history)
    }

    pub(super) fn set(&mut self, settings: &[(Setting, u64)]) {
        let settings = SettingsPatch::of(settings.to_vec());
        let applied = self.0.run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings }));
        assert!(!matches!(applied.outcomes[0], Outcome::Refused(_)), "{:?}", applied.outcomes);
    }

    /// Returns the jobs that were stored.
    pub(super) fn enqueue(&mut self, count: u64, key: &[u8], partition: Partition, times: Times) -> Vec<Job> {
        let record = NewRecord {
            producer_id: ProducerId::ZERO,
            producer_seq: ProducerSeq::ZERO,
            key,
            has_headers: false,
            body: b"",
        };
        let mut run = PublishRunBuilder::default();
        for _ in 0..count {
            run.add_timed(TOPIC, partition, RecordSizes::of_value(SIZE_BYTES), &record, times);
        }
        let mut batch = BatchBuilder::default();
        batch.add_run(&run.take().unwrap());

        let stored =
            |outcome| if let Outcome::Published(job) = outcome { Some((job.partition, job.seq)) } else { None };
        self.0.apply(batch).outcomes.into_iter().filter_map(stored).collect()
    }

    pub(super) fn take(&mut self, max_messages: u32) -> Vec<Lease> {
        self.take_from(QUEUE, max_messages)
    }

    pub(super) fn take_from(&mut self, group: GroupId, max_messages: u32) -> Vec<Lease> {
        let member = MemberId::new(self.0.shard.state().commit_index.get());
        let grant = Grant::Take(Take::default());
        let range = Some(self.0.range(Partition::ZERO));
        self.0.run(&Command::Deliver(Deliver { group, member, grant, max_messages, range }));
        std::mem::take(&mut self.0.leases)
    }

    pub(super) fn settle(&mut self, leases: &[Lease], kind: &SettleKind) {
        let item = |&(partition, first_seq, first_delivery): &Lease| SettleItem {
            partition,
            first_seq,
            first_delivery,
            count: 1,
            kind: kind.clone(),
        };
        // A failure ends the later leases of its key, so those go first.
        if !leases.is_empty() {
            self.0.run(&Command::Settle(Settle { group: QUEUE, items: leases.iter().rev().map(item).collect() }));
        }
    }

    pub(super) fn change(&mut self, (partition, seq): Job, action: JobAction) {
        let group = self.0.shard.state().groups[&QUEUE].name.clone();
        self.0.run(&Command::ChangeJob(ChangeJob { topic: TOPIC, group, partition, seq, action, request_id: 0 }));
    }

    /// Lets time pass, and does the leader's work.
    pub(super) fn wait(&mut self, ms: u64) {
        self.0.now = self.0.now.after_ms(ms);
        self.0.apply(BatchBuilder::default());
        while self.0.shard.state().next_due().is_some_and(|at| at <= self.0.now) {
            self.0.apply(BatchBuilder::default());
        }

        for (partition, _) in self.0.shard.state().lookahead_work(QUEUE) {
            self.0.run(&Command::LookAhead(LookAhead {
                group: QUEUE,
                partition,
                range: Some(self.0.range(partition)),
            }));
        }
        if self.0.topic().needs_eviction() {
            let evict = Evict { topic: TOPIC, ranges: vec![self.0.range(Partition::ZERO)] };
            self.0.run(&Command::Evict(evict.clone()));
            self.0.run(&Command::EvictGroup { group: QUEUE, evict });
        }
    }
}

pub(super) const fn nack(delay_ms: u32) -> SettleKind {
    SettleKind::Nack { delay_ms, error: String::new() }
}
