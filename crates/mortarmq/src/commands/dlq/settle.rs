//! Selects dead letters, sends the request and reports the outcome; shared by `dlq redrive` and `dlq purge`.

use mortarmq_admin_api::{DeadLetterAction, DeadLetterCounts, DeadLetterRequest};
use serde_json::json;

use super::progress::report_during;
use crate::admin::{Admin, AdminArgs, Route};
use crate::commands::jobs::filter::CriteriaArgs;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, note};

/// Arguments of `dlq redrive` and `dlq purge`.
#[derive(Debug, clap::Args)]
pub(super) struct SettleArgs {
    /// Source topic
    pub(super) topic: String,
    /// Only this partition
    #[arg(long, short, value_name = "N")]
    partition: Option<u16>,
    /// Only this sequence from `dlq list`; repeatable. Needs --partition if the topic has several
    #[arg(long = "sequence", value_name = "SEQ")]
    sequences: Vec<u64>,
    /// Only this reason: lease_expired, nacked, consumer_lost, rejected, ttl or overflow
    #[arg(long, value_name = "REASON", value_parser = DeadLetterRequest::parse_reason)]
    reason: Option<String>,
    #[command(flatten)]
    criteria: CriteriaArgs,
    /// Maximum number of dead letters
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Maximum dead letters per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Longest wait for capacity in a full group; after it, dead letters that do not fit are refused [default: no limit]
    #[arg(long, value_name = "MS", value_parser = mortarmq_text::units::milliseconds)]
    wait_ms: Option<u64>,
    /// Count the matches and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

impl SettleArgs {
    /// Sends the request and prints the counts. Fails if any dead letter is refused, except in a dry run.
    pub(super) fn run(&self, action: DeadLetterAction) -> Result<(), Failure> {
        let body = json!(DeadLetterRequest {
            action,
            partition: self.partition,
            sequences: (!self.sequences.is_empty()).then(|| self.sequences.clone()),
            reason: self.reason.clone(),
            filter: self.criteria.criteria()?,
            limit: self.limit,
            rate: self.rate,
            wait_ms: self.wait_ms,
            dry_run: self.dry_run,
        });
        let route = Route { path: &["v1", "topics", &self.topic, "dlq"], query: &[] };
        let post = || Admin::patient(&self.admin)?.post_of_topic(&self.topic, route, &body);
        let settled: DeadLetterCounts = report_during(Admin::new(&self.admin)?, self.topic.clone(), post)?;
        let stay: u64 = settled.refused.values().sum();
        Rows::listed(&["matched", "done", "refused"], self.rows)
            .finish_with([settled.matched, settled.done, stay].map(Cell::Number).into())?;
        super::policy::note_target(&Admin::new(&self.admin)?, &self.topic);

        let Some(reason) = settled.refused.keys().next() else { return Ok(()) };
        let told: Vec<String> = settled.refused.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        let would = if self.dry_run { "would be refused" } else { "refused" };
        let what = format!("{stay} of {} dead letters {would}: {}", settled.matched, told.join(", "));
        if self.dry_run {
            note(what);
            return Ok(());
        }
        Err(Failure::refused(what, remedy(reason, &self.topic)))
    }
}

/// The remedy for refused dead letters, chosen by the first reason.
fn remedy(reason: &str, topic: &str) -> String {
    match reason {
        "full" => {
            "retry after the group's consumers settle some messages, or after you redrive or purge the oldest dead \
             letters"
                .to_owned()
        }
        "group_gone" => format!("their group was deleted; drop them: mortarmq dlq purge {topic} --sequence SEQ"),
        "leased" => format!("a consumer of $dlq.{topic} has leased them; retry when the leases end"),
        "moving" => "a purge or seek is in progress; retry when it finishes".to_owned(),
        "unreadable" => format!("their records are corrupt; drop them: mortarmq dlq purge {topic} --sequence SEQ"),
        "unsettled" => {
            "an earlier redrive or replay of these messages is unsettled; retry once it is settled".to_owned()
        }
        // Already settled, or no such sequence.
        _ => format!("list the remaining dead letters: mortarmq dlq list {topic}"),
    }
}
