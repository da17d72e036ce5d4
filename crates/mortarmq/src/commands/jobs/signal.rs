//! `jobs signal`: sends a value to a job.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::target::IdArgs;
use crate::admin::{Method, Route};
use crate::errors::Failure;
use crate::output::{note, one_line};

/// Send a signal to a job, which wakes it if it waits for one
///
/// The first signal of a name wins, so a repeat is safe. If the job has one with another value, prints that value and fails.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  mortarmq jobs signal 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935 decision '{\"approved\": true}'"
)]
pub(crate) struct Args {
    #[command(flatten)]
    job: IdArgs,
    /// The signal's name
    name: String,
    /// The signal's value, as JSON
    #[arg(value_name = "JSON", default_value = "null", allow_negative_numbers = true)]
    value: String,
}

/// The first signal of a name.
#[derive(Deserialize)]
struct Winner {
    accepted: bool,
    value: Box<RawValue>,
}

pub(super) fn run(Args { job, name, value }: &Args) -> Result<(), Failure> {
    if let Err(error) = serde_json::from_str::<&RawValue>(value) {
        let remedy = "put a text in double quotes, and those in single ones: '\"yes\"'";
        return Err(Failure::arguments(format!("the value is not JSON: {error}"), remedy));
    }

    let winner: Winner = job.target()?.send(Route { path: &["signals", name], query: &[] }, Method::Post(value))?;
    if winner.accepted {
        note(one_line(&format!("the job has the signal {name}")));
        return Ok(());
    }
    super::print_json(&winner.value)?;
    Err(Failure::refused("the job already has another value for this signal", "send it under another name"))
}
