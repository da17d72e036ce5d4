//! Move tasks: each moves the visible messages of one queue to others, oldest first.
//!
//! The task and its position are replicated, so a new leader continues it. The leader reads the messages and proposes them in
//! [`MoveTaskPage`](crate::command::MoveTaskPage), which drops each from its source and stores its copy in one step (P4).
//!
//! # Invariants
//! 1. Tasks belong to existing topics. A topic has 1 to [`HISTORY_MAX`] of them, newest first, and only the first can be running.
//! 2. A task has ranges exactly while it is running, and none of them is empty.
//! 3. `running` holds exactly the topics with a running task, at most [`RUNNING_MAX`].

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use mortarmq_types::{Partition, Seq, TopicIncarnation, WallTime};
use serde::{Deserialize, Serialize};

/// One move task, running or ended.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct MoveTask {
    /// The commit index of the command that started it.
    pub id: u64,
    /// The topic to move to; `None` returns each message to the queue that dead-lettered it.
    pub destination: Option<String>,
    /// The most messages per second.
    pub rate: Option<u32>,
    /// When it started.
    pub started_at: WallTime,
    /// The number of messages that were visible then.
    pub to_move: u64,
    /// The number of messages moved so far.
    pub moved: u64,
    /// Whether it is running, or how it ended.
    pub status: MoveTaskStatus,
    /// The messages that it has yet to consider, by ascending partition.
    #[serde(skip)]
    pub ranges: VecDeque<(Partition, Range<Seq>)>,
}

/// The status of a move task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum MoveTaskStatus {
    /// It has messages left to consider.
    Running,
    /// It has considered all its messages.
    Completed,
    /// An operator ended it.
    Canceled,
    /// It ended at a message that it could not move, which stays in the source.
    Failed(MoveTaskFault),
}

/// The reason why a message cannot be moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum MoveTaskFault {
    /// The destination does not exist.
    DestinationGone,
    /// The task has no destination, and the message did not come from a queue whose dead letters go to the source.
    UnknownOrigin,
    /// The destination takes no copies, because it has a schema or only the broker writes to it.
    Rejected,
    /// The message's record is corrupt. In a cluster, a later task finds it repaired.
    Unreadable,
}

impl MoveTaskStatus {
    /// Every status. Its index is its number in commands and snapshots.
    const ALL: [Self; 7] = [
        Self::Running,
        Self::Completed,
        Self::Canceled,
        Self::Failed(MoveTaskFault::DestinationGone),
        Self::Failed(MoveTaskFault::UnknownOrigin),
        Self::Failed(MoveTaskFault::Rejected),
        Self::Failed(MoveTaskFault::Unreadable),
    ];

    pub(crate) fn number(self) -> u8 {
        (0..).zip(Self::ALL).find(|(_, status)| *status == self).expect("ALL lists every status").0
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

/// The move tasks of all topics. The maps are persistent, so a snapshot shares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveTasks {
    by_source: OrdMap<TopicIncarnation, Arc<Vec<MoveTask>>>,
    running: OrdSet<TopicIncarnation>,
}

impl MoveTasks {
    /// The recent tasks of a source, newest first.
    #[must_use]
    pub fn of(&self, source: TopicIncarnation) -> &[MoveTask] {
        self.by_source.get(&source).map_or(&[], |tasks| tasks)
    }

    /// The running task of a source.
    #[must_use]
    pub fn running_of(&self, source: TopicIncarnation) -> Option<&MoveTask> {
        self.of(source).first().filter(|task| task.status == MoveTaskStatus::Running)
    }

    /// The sources that have a running task.
    pub fn running(&self) -> impl ExactSizeIterator<Item = TopicIncarnation> {
        self.running.iter().copied()
    }

    /// Adds the newest task of a source that has none running.
    pub(crate) fn add(&mut self, source: TopicIncarnation, task: MoveTask) {
        let tasks = Arc::make_mut(self.by_source.entry(source).or_default());
        tasks.truncate(HISTORY_MAX - 1);
        tasks.insert(0, task);
        self.change(source, |_| {});
    }

    /// Changes the newest task of a source that has one. A running task with nothing left becomes completed.
    pub(crate) fn change(&mut self, source: TopicIncarnation, change: impl FnOnce(&mut MoveTask)) {
        let task = &mut Arc::make_mut(&mut self.by_source[&source])[0];
        change(task);
        task.ranges.retain(|(_, range)| task.status == MoveTaskStatus::Running && !range.is_empty());
        if !task.ranges.is_empty() {
            self.running.insert(source);
            return;
        }
        if task.status == MoveTaskStatus::Running {
            task.status = MoveTaskStatus::Completed;
        }
        self.running.remove(&source);
    }

    pub(crate) fn remove(&mut self, source: TopicIncarnation) {
        self.by_source.remove(&source);
        self.running.remove(&source);
    }

    /// Asserts every numbered invariant.
    pub(crate) fn check(&self, exists: impl Fn(TopicIncarnation) -> bool) {
        for (source, tasks) in &self.by_source {
            assert!(exists(*source) && (1..=HISTORY_MAX).contains(&tasks.len()), "invariant 1: tasks of {source}");
            for (index, task) in tasks.iter().enumerate() {
                let is_running = task.status == MoveTaskStatus::Running;
                assert!(index == 0 || !is_running, "invariant 1: {task:?} is not the newest");
                let has_ranges = !task.ranges.is_empty() && task.ranges.iter().all(|(_, range)| !range.is_empty());
                assert_eq!(has_ranges, is_running, "invariant 2: {task:?}");
            }
        }
        let running = self.by_source.keys().copied().filter(|source| self.running_of(*source).is_some());
        assert!(running.eq(self.running()) && self.running.len() <= RUNNING_MAX, "invariant 3: {:?}", self.running);
    }
}

/// The header that a moved message gains: the leader's wall time at the move, in ms, as decimal text.
pub const MOVED_AT_HEADER: &str = "mortarmq-moved-at";
/// The tasks that are remembered per source.
pub const HISTORY_MAX: usize = 10;
/// The most running tasks. The leader holds a page of messages in memory for each.
pub const RUNNING_MAX: usize = 16;
