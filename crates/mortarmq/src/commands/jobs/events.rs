//! `jobs events`: prints the output, the progress and the states of a job.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::target::IdArgs;
use crate::admin::{Method, Route};
use crate::errors::Failure;

/// Print a job's output, progress and changes of state, as one JSON object per line
///
/// The type of an event is output, reset, truncated, progress, state or end. A reset means that its step runs again or has failed,
/// so that step's earlier output is void.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq jobs events 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935 --follow")]
pub(crate) struct Args {
    #[command(flatten)]
    job: IdArgs,
    /// Start after the event with this id
    #[arg(long, value_name = "EVENT")]
    after: Option<String>,
    /// Keep printing until the job has ended
    #[arg(long)]
    follow: bool,
}

#[derive(Deserialize)]
struct Page {
    events: Vec<Box<RawValue>>,
    ended: bool,
}

#[derive(Deserialize)]
struct Event {
    id: String,
}

pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let target = args.job.target()?;
    let wait = format!("{}ms", if args.follow { super::POLL.as_millis() } else { 0 });
    let mut after = args.after.clone().unwrap_or_default();

    loop {
        let route = Route { path: &["events"], query: &[("after", &after), ("wait", &wait)] };
        let Page { events, ended } = target.send(route, Method::Get)?;
        events.iter().try_for_each(|event| super::print_json(event))?;

        if ended || (events.is_empty() && !args.follow) {
            return Ok(());
        }
        if let Some(last) = events.last() {
            after = super::parse::<Event>(last)?.id;
        }
    }
}
