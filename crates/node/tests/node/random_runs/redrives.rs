//! Dead letters and random redrives. Here a message is dead-lettered only at its consumer's request;
//! `dead_letters/redrive_runs.rs` covers dead-letter purges, exhausted attempts and dead-letter consumers.

use mortarmq_admin_api::{BalanceView, DeadLetterAction};
use mortarmq_node::{AdminOperation, DeadLetterOperation, QueryResponse};
use mortarmq_types::TopicIncarnation;

use crate::random_runs::run::RandomRun;
use crate::support::Crashed;

impl RandomRun {
    /// Redrives some or all of a topic's dead letters.
    pub(crate) fn redrive_some(&mut self) -> Result<(), Crashed> {
        let Some(topic) = self.random_topic() else { return Ok(()) };
        let limit = self.random.one_in(2).then(|| self.random.range(1, 4));
        let act = self.redrive_of(topic, limit);
        self.begin_redrive(topic, AdminOperation::DeadLetters(act))
    }

    /// Redrives all dead letters of these topics, without disk faults. Returns how many were redriven.
    pub(crate) fn redrive_all(&mut self, topics: &[TopicIncarnation]) -> Result<u64, Crashed> {
        let mut done = 0;
        for topic in topics {
            let act = self.redrive_of(*topic, None);
            let reply = self.rig.admin(AdminOperation::DeadLetters(act))?;
            let Ok(QueryResponse::DeadLetterCounts(view)) = reply.result else {
                panic!("a redrive was answered {reply:?}")
            };
            assert_eq!(view.matched, view.done + view.refused.values().sum::<u64>(), "{view:?}");
            let is_waiting = view.refused.keys().all(|reason| *reason == "full");
            assert!(is_waiting, "all of them can be redriven while nothing is unsettled: {view:?}");
            done += view.done;
        }
        Ok(done)
    }

    fn redrive_of(&mut self, topic: TopicIncarnation, limit: Option<u64>) -> DeadLetterOperation {
        let restarts = self.record.restarts;
        let record = self.record.topic_mut(topic);
        record.redriven_from.get_or_insert(restarts);
        DeadLetterOperation {
            topic: record.name.clone(),
            action: DeadLetterAction::Redrive,
            partition: None,
            sequences: Vec::new(),
            reason: None,
            limit,
            rate: None,
            wait_ms: Some(0),
            dry_run: false,
        }
    }
}

/// P4, P9: each message that a group dead-letters counts once in the dead-letter balance. Here only a redrive removes it.
pub(crate) fn judge_letters(view: &BalanceView) {
    for book in view.paths.iter().filter(|path| path.topic.starts_with("$dlq.")) {
        let source = book.topic.trim_start_matches("$dlq.");
        let died: u64 = view.paths.iter().filter(|path| path.topic == source).map(|path| path.dlq).sum();
        assert_eq!(book.produced, died, "P9: deaths of {source}, and {book:?}");
        assert_eq!((book.delivered, book.dlq), (0, 0), "P9: {book:?}");
    }
}
