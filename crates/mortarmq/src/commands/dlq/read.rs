//! Reads dead letters through the admin API; shared by `dlq list` and `dlq peek`.

use std::collections::BTreeMap;

use mortarmq_admin_api::{DeadLetter, DeadLetterPage, JobState};

use crate::admin::{Admin, AdminArgs, Route};
use crate::commands::peek::partitions;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, grouped, note};

/// Arguments of `dlq list` and `dlq peek`.
#[derive(Debug, clap::Args)]
pub(super) struct DeadLetterArgs {
    /// Source topic
    topic: String,
    /// Only this partition
    #[arg(long, short, value_name = "N")]
    partition: Option<u16>,
    /// First dead-letter sequence to show in each partition
    #[arg(long, value_name = "SEQ", default_value_t = 1)]
    from: u64,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    pub(super) rows: RowArgs,
}

/// The columns of `dlq list`.
pub(super) const COLUMNS: [&str; 7] = ["partition", "sequence", "reason", "attempts", "origin", "error_text", "job_id"];
/// The columns of `dlq peek`.
pub(super) const COLUMNS_WITH_BYTES: [&str; 9] =
    ["partition", "sequence", "reason", "attempts", "origin", "error_text", "key", "value", "job_id"];

impl DeadLetterArgs {
    /// Calls `take` for every unsettled dead letter, partition by partition.
    pub(super) fn each(&self, mut take: impl FnMut(&DeadLetter) -> Result<(), Failure>) -> Result<(), Failure> {
        let admin = Admin::new(&self.admin)?;
        let mut staying = BTreeMap::<String, u64>::new();
        for partition in partitions(&admin, &self.topic, self.partition)? {
            let number = partition.to_string();
            let mut next = self.from.max(1);
            loop {
                let from = next.to_string();
                let query = &[("partition", number.as_str()), ("from", from.as_str()), ("max", MAX_PER_QUESTION)];
                let route = Route { path: &["v1", "topics", &self.topic, "dlq"], query };
                let found: DeadLetterPage = admin.get_of_topic(&self.topic, route)?;
                let Some(last) = found.dead_letters.last() else { break };
                next = last.message.sequence.saturating_add(1);
                for letter in found.dead_letters.iter().filter(|letter| letter.info.standing != JobState::Ended) {
                    take(letter)?;
                    if let Some(reason) = &letter.info.not_forwarded {
                        *staying.entry(reason.clone()).or_default() += 1;
                    }
                }
            }
        }

        for (reason, count) in staying {
            note(format_args!("{} not forwarded: {reason}", grouped(count)));
        }
        super::policy::note_target(&admin, &self.topic);
        Ok(())
    }
}

/// The cells up to `error_text`. The origin has the form `TOPIC/GROUP PARTITION:SEQ`.
pub(super) fn cells(letter: &DeadLetter) -> Vec<Cell> {
    let origin =
        format!("{} {}:{}", letter.info.origin.path, letter.info.origin.partition, letter.info.origin.sequence);
    vec![
        Cell::Number(u64::from(letter.message.partition)),
        Cell::Number(letter.message.sequence),
        Cell::Text(letter.info.reason.clone()),
        Cell::Number(letter.info.attempts.into()),
        Cell::Text(origin),
        Cell::Text(letter.info.error.clone()),
    ]
}

/// Page size; keeps a response small at the default message size limit.
const MAX_PER_QUESTION: &str = "100";
