//! `groups seek TOPIC/GROUP --to POSITION`.

use mortarmq_admin_api::SeekRequest;
use serde_json::json;

use super::{GroupName, Repositioned, group_name};
use crate::admin::{Admin, AdminArgs, Route};
use crate::confirm::ConfirmArgs;
use crate::errors::Failure;
use crate::output::{RowArgs, utc};

/// Move a consumer group to another position
///
/// Seeking backward replays settled messages. Seeking forward drops the skipped messages that are not leased. Columns:
/// replayed, dropped.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq groups seek orders/billing --to earliest\n  mortarmq groups seek orders/billing --to 2h"
)]
pub(crate) struct Args {
    /// Topic and group name
    #[arg(value_name = "TOPIC/GROUP", value_parser = group_name)]
    path: GroupName,
    /// earliest, latest, PARTITION:SEQ, an age such as 2h, an RFC 3339 time, or a Unix time in milliseconds
    #[arg(long, value_name = "POSITION", value_parser = place, allow_hyphen_values = true)]
    to: SeekRequest,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the numbers of replayed and dropped messages.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let GroupName { topic, group } = &args.path;
    args.confirm.ask(&format!("Move group {topic}/{group} to {}", describe(&args.to)), &args.admin.admin)?;
    let route = Route { path: &["v1", "topics", topic, "groups", group, "seek"], query: &[] };
    let counts: Repositioned = Admin::new(&args.admin)?.post_of_topic(topic, route, &json!(args.to))?;
    super::print_repositioned(&counts, args.rows)
}

/// Parses a position into the request body.
fn place(text: &str) -> Result<SeekRequest, String> {
    let word = text.trim().to_lowercase();
    if matches!(word.as_str(), "earliest" | "latest") {
        return Ok(SeekRequest { to: Some(word), ..SeekRequest::default() });
    }
    if let Some((partition, sequence)) = word.split_once(':')
        && let (Ok(partition), Ok(sequence @ 1..)) = (partition.parse::<u16>(), sequence.parse::<u64>())
    {
        return Ok(SeekRequest { partition: Some(partition), sequence: Some(sequence), ..SeekRequest::default() });
    }
    let time_ms = crate::values::time_ms(text, std::time::SystemTime::now())
        .map_err(|cause| format!("{cause}; other positions are earliest, latest and PARTITION:SEQ, such as 0:41"))?;
    Ok(SeekRequest { time_ms: Some(time_ms), ..SeekRequest::default() })
}

fn describe(place: &SeekRequest) -> String {
    let message = place.partition.zip(place.sequence).map(|(partition, sequence)| format!("{partition}:{sequence}"));
    place.time_ms.map(utc).or(message).or_else(|| place.to.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::place;

    #[test]
    fn a_place_is_a_word_a_message_or_a_time() {
        let text = |place_text: &str| serde_json::to_string(&place(place_text).expect("a place")).expect("JSON");
        assert_eq!(text("earliest"), r#"{"to":"earliest"}"#);
        assert_eq!(text("latest"), r#"{"to":"latest"}"#);
        assert_eq!(text("3:41"), r#"{"partition":3,"sequence":41}"#);
        assert_eq!(text("1700000000000"), r#"{"time_ms":1700000000000}"#);
        for wrong in ["", "first", "0:0", "0:", ":1", "65536:1", "-1", "1:2:3", "0:x", "1700000000"] {
            assert!(place(wrong).is_err(), "{wrong}");
        }
    }
}
