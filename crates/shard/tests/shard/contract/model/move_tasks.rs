//! Model of move tasks. Each visible message that a command lists leaves its queue and is published once to its destination.

use super::{Model, Seen, Stands, Verdict, allowed};
use mortarmq_delivery::DropReason;
use mortarmq_shard::command::{PublishBatch, PublishRecord};
use mortarmq_shard::{
    Effect, EndMoveTask, MoveTask, MoveTaskFault, MoveTaskMessage, MoveTaskPage, MoveTaskStatus, Outcome, Published,
    Refusal, StartMoveTask, Times,
};
use mortarmq_types::{GroupId, Partition, ProducerId, ProducerSeq, TopicIncarnation};

impl Model {
    pub(super) fn start_move_task(&mut self, start: &StartMoveTask, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&start.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        if topic.tasks.first().is_some_and(|task| task.status == MoveTaskStatus::Running) {
            self.reach("second move task of a queue");
            return seen.expect(&Outcome::Refused(Refusal::MoveTaskRunning));
        }
        if self.group_of(start.topic, "default").is_none() {
            self.add_queue(start.topic, |_| None);
        }
        let queue = self.group_of(start.topic, "default").expect("found or created");
        let ranges = self.tasks_after.get(&start.topic).map(|task| task.ranges.clone()).unwrap_or_default();
        for (number, obligation) in self.groups[&queue].partitions.iter().enumerate() {
            let range = ranges.iter().find(|(partition, _)| partition.index() == number).map(|(_, range)| range);
            let covers = |seq: u64| range.is_some_and(|range| range.contains(&seq.into()));
            // Version 2 left out the redriven messages at the start, and must replay so.
            let mut wanted = obligation
                .unsettled()
                .skip_while(|(_, open)| self.defaults().apply_version < 3 && open.source.is_some());
            allowed!(wanted.all(|(seq, _)| covers(seq)), "P4: the task misses messages: {ranges:?}");
            allowed!(!covers(obligation.pairs.len() as u64 + 1), "the task covers later messages: {ranges:?}");
        }
        let task = MoveTask {
            id: self.commit_index,
            destination: start.destination.clone(),
            rate: start.rate,
            started_at: self.wall,
            to_move: self.queue_counts(queue)[0],
            moved: 0,
            status: if ranges.is_empty() { MoveTaskStatus::Completed } else { MoveTaskStatus::Running },
            ranges,
        };
        let tasks = &mut self.topics.get_mut(&start.topic).expect("looked up above").tasks;
        tasks.insert(0, task);
        tasks.truncate(10);
        seen.expect(&Outcome::Changed)
    }

    pub(super) fn end_move_task(&mut self, end: &EndMoveTask, seen: &Seen<'_>) -> Verdict {
        let Some(task) = self.running(end.topic, end.task) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownMoveTask));
        };
        (task.status, task.ranges) = (end.status, [].into());
        let dropped = task.moved;
        self.reach("move task canceled");
        seen.expect(&Outcome::Repositioned { replayed: 0, dropped, is_partial: false })
    }

    pub(super) fn continue_move_task(&mut self, next: &MoveTaskPage, seen: &Seen<'_>) -> Verdict {
        let Some(mut task) = self.running(next.topic, next.task).cloned() else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownMoveTask));
        };
        match self.group_of(next.topic, "default") {
            None => task.ranges.clear(),
            Some(queue) if task.ranges[0].0 == next.partition => self.move_page(queue, next, &mut task, seen)?,
            Some(_) => {}
        }
        task.ranges.retain(|(_, range)| !range.is_empty());
        if task.ranges.is_empty() && task.status == MoveTaskStatus::Running {
            task.status = MoveTaskStatus::Completed;
            self.reach("move task completed");
        }
        self.topics.get_mut(&next.topic).expect("it has a task").tasks[0] = task;
        seen.expect(&Outcome::Done)
    }

    fn move_page(&mut self, queue: GroupId, next: &MoveTaskPage, task: &mut MoveTask, seen: &Seen<'_>) -> Verdict {
        let (mut moved, mut end) = (Vec::new(), next.end);
        let (number, mut range) = (next.partition.index(), task.ranges[0].1.clone());
        for message in &next.messages {
            if !range.contains(&message.seq) {
                self.reach("move of a message that the task has passed");
                continue;
            }
            range.start = message.seq.next();
            let open = self.groups[&queue].partitions[number].open(message.seq.get());
            let due = self.topic_of(queue).partitions[number].get(message.seq.get()).due;
            if !open.is_some_and(|open| {
                open.stands == Stands::Waiting && open.job.due.is_none() && (open.offered || due == 0)
            }) {
                self.reach("move of a message that is not visible");
                continue;
            }
            let (group, stored) = (&self.groups[&queue], &self.topic_of(queue).partitions[number]);
            let is_ordered = group.keeps_order() && message.key_hash.is_some();
            let is_ahead = |seq: u64| is_ordered && seq < message.seq.get() && stored.get(seq).key == message.key_hash;
            let is_earlier = |seq: u64| is_ordered && seq < message.seq.get() && stored.get(seq).due == 0;
            let rescheduled = group.partitions[number]
                .unsettled()
                .find(|(seq, open)| !open.offered && open.job.ages_from.is_some() && is_earlier(*seq));
            let head = group.partitions[number]
                .unsettled()
                .find(|(seq, open)| open.is_queued() && is_ahead(*seq))
                .or(rescheduled)
                .map(|(seq, _)| seq.into());
            if let Some(head) = head {
                (range.start, end) = (head, head);
                self.reach("move that waits for an earlier message of its key");
                break;
            }
            if !self.topics.contains_key(&message.to) || !self.takes_copies(message.to) {
                let exists = self.topics.contains_key(&message.to);
                task.status = MoveTaskStatus::Failed(if exists {
                    MoveTaskFault::Rejected
                } else {
                    MoveTaskFault::DestinationGone
                });
                self.reach("move task failed");
                break;
            }
            moved.push(message);
            self.take_out(queue, number, message.seq.get(), DropReason::Redriven);
            task.moved += 1;
            self.reach("message moved");
        }
        task.ranges[0].1.start = range.start.max(end);
        self.publish_moved(next, &moved, seen)?;
        if self.defaults().apply_version >= 3 {
            self.offer_due(queue, number, self.due_after_move_task[&next.topic]);
            self.return_to_due(next, task);
        }
        task.ranges.retain(|_| task.status == MoveTaskStatus::Running);
        Ok(())
    }

    /// A task may go back to a delayed message that is due, and to no other.
    fn return_to_due(&self, next: &MoveTaskPage, task: &mut MoveTask) {
        let Some((partition, found)) = self.tasks_after.get(&next.topic).map(|task| &task.ranges[0]) else { return };
        let due = self.topics[&next.topic].partitions[partition.index()].get(found.start.get()).due;
        if *partition == next.partition && (1..=self.time).contains(&due) {
            let range = &mut task.ranges[0].1;
            range.start = range.start.min(found.start);
        }
    }

    /// Checks that exactly these messages, which have one destination, are stored as a plain batch would be.
    fn publish_moved(&mut self, next: &MoveTaskPage, moved: &[&MoveTaskMessage], seen: &Seen<'_>) -> Verdict {
        let stored = |effect: &&Effect| match effect {
            Effect::Append(it) => Some(Published { partition: it.partition, seq: it.seq, deduplicated: false }),
            _ => None,
        };
        let stored: Vec<_> = seen.effects.iter().filter_map(stored).collect();
        allowed!(
            stored.len() == moved.len(),
            "P4: {} messages left their queue, and {stored:?} are stored",
            moved.len()
        );
        let Some(topic) = moved.first().map(|message| message.to) else { return Ok(()) };
        let record = |message: &&MoveTaskMessage| PublishRecord {
            producer_seq: ProducerSeq::ZERO,
            key_hash: message.key_hash,
            content_hash: 0,
            payload_bytes: message.payload_bytes,
            value_bytes: 0,
            times: Times::default(),
            idempotency_key: None,
            alternate_key: None,
            partition: self.copied_priority(next.topic, next.partition.index(), topic).map(Partition::from_index),
            schema_version: 0,
            record: message.record.clone(),
        };
        let records = moved.iter().map(record).collect();
        let batch = PublishBatch { topic, requested: Partition::ANY, producer_id: ProducerId::ZERO, records };
        self.publish_batch(&batch, &Seen { outcome: &Outcome::PublishedBatch(stored), effects: seen.effects.clone() })
    }

    fn running(&mut self, topic: TopicIncarnation, id: u64) -> Option<&mut MoveTask> {
        self.topics
            .get_mut(&topic)?
            .tasks
            .first_mut()
            .filter(|task| task.id == id && task.status == MoveTaskStatus::Running)
    }

    /// The visible, hidden and delayed messages of a group.
    pub(crate) fn queue_counts(&self, id: GroupId) -> [u64; 3] {
        let mut counts = [0; 3];
        for (obligation, messages) in self.groups[&id].partitions.iter().zip(&self.topic_of(id).partitions) {
            for (seq, open) in obligation.unsettled() {
                let is_hidden = matches!(open.stands, Stands::Leased(_) | Stands::Scheduled { .. });
                let is_delayed = messages.get(seq).due > self.time && !obligation.pairs[&seq].is_withdrawn;
                counts[if is_delayed || open.job.due.is_some() { 2 } else { usize::from(is_hidden) }] += 1;
            }
        }
        counts
    }
}
