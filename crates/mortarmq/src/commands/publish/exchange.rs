//! `pub --exchange`: publishes over HTTP, one message at a time, because the wire protocol has no exchanges.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_admin_api::{Routed, UniqueKeys};
use mortarmq_wire::ErrorCode;
use serde_json::json;

use super::source::Source;
use super::{Args, Tally, due};
use crate::admin::{self, Admin, AdminArgs, Method, Route};
use crate::commands::exchanges;
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, warn};
use crate::session::ServerArgs;
use crate::tokens::random_text;

/// Publishes all messages, and prints the number of copies of each.
pub(super) fn run(mut args: Args, exchange: &str) -> Result<(), Failure> {
    // Without a topic, the first positional argument is the value.
    if args.value.is_some() || (args.topic.is_some() && args.file.is_some()) {
        return Err(Failure::arguments("--exchange takes the place of TOPIC", "pass only a VALUE, or only --file"));
    }
    args.value = args.topic.take();
    let source = Source::new(&args)?;

    let ServerArgs { token, tls, context, .. } = args.server.clone();
    let url = admin::url(&args.admin).map_err(|cause| Failure::arguments(cause, "correct --admin"))?;
    let admin = Admin::new(&AdminArgs { admin: url, token, tls, context })?;
    exchanges::fetch(&admin, exchange)?;

    let mut rows = Rows::streamed(&["copies"], RowArgs { json: args.json, header: false }).even_if_unread();
    let mut tally = Tally::default();
    let started = Instant::now();
    let send_all = || {
        for (number, entry) in (1..).zip(source.entries()) {
            if let Some(rate) = args.rate {
                std::thread::sleep(due(number - 1, rate).saturating_sub(started.elapsed()));
            }
            let routed = entry
                .and_then(|(key, value)| request_body(&args, number, key.as_deref(), &value))
                .and_then(|body| send(&admin, exchange, &body, args.timeout))
                .map_err(|failure| args.at(number, failure))?;

            if let Some(count) = routed.refused_copies {
                warn(format_args!(
                    "message {number} was refused by {count} of its topics: {}",
                    routed.refused_by.join(", ")
                ));
            }
            if routed.copies > 0 {
                tally.count(&args, routed.deduplicated);
            }
            rows.push(vec![Cell::Number(routed.copies.into())])?;
        }
        Ok(())
    };

    let result = send_all();
    tally.finish(&args, rows, result)
}

fn request_body(args: &Args, number: u64, key: Option<&[u8]>, value: &[u8]) -> Result<String, Failure> {
    let mut headers = UniqueKeys::default();
    for (name, value) in &args.headers {
        let repeated = |cause| Failure::arguments(format!("the header {cause}"), "give each header once");
        headers.insert(name.clone(), json!(value)).map_err(repeated)?;
    }

    let key = key.or(args.key.as_deref().map(str::as_bytes)).unwrap_or_default();
    let message = json!({
        "payload": STANDARD.encode(value),
        "payload_encoding": "base64",
        "key": STANDARD.encode(key),
        "key_encoding": "base64",
        "headers": headers.0,
        "priority": args.priority,
        "delay_ms": args.delay,
        "ttl_ms": args.ttl,
        "idempotency_key": args.idempotency_key_of(number).map_or_else(random_text::<16>, Ok)?,
    });
    let body = json!({
        "routing_key": args.routing_key,
        "mandatory": !args.allow_unroutable,
        "partial": args.partial,
        "message": message,
    });
    Ok(body.to_string())
}

/// Sends one message, and repeats it across an outage.
fn send(admin: &Admin, exchange: &str, body: &str, timeout: Option<Duration>) -> Result<Routed, Failure> {
    let route = Route { path: &["v1", "exchanges", exchange, "route"], query: &[] };
    let deadline = Instant::now() + timeout.map_or(REPEAT_WINDOW, |timeout| timeout.min(REPEAT_WINDOW));
    let mut unknown = None;
    let mut has_warned = false;
    loop {
        let failure = match admin.send(route, Method::Post(body)) {
            Ok(routed) => return Ok(routed),
            Err(failure) if failure.code() == Some(ErrorCode::NoRoute) => {
                let remedy = format!("see `mortarmq exchanges bindings {exchange}`, or pass --allow-unroutable");
                return Err(failure.with_remedy(remedy));
            }
            Err(failure) => failure,
        };

        let is_transient = failure.is_unknown() || failure.code().is_some_and(ErrorCode::retry_helps);
        if !is_transient || Instant::now() >= deadline {
            // A refusal describes only its own attempt (P2).
            return Err(unknown.unwrap_or(failure));
        }

        if !has_warned {
            warn(format_args!("{}; retrying", failure.cause()));
            has_warned = true;
        }
        if failure.is_unknown() {
            unknown = Some(failure);
        }
        std::thread::sleep(RETRY_PAUSE);
        admin.choose_again();
    }
}

/// The last attempt must arrive within the shortest idempotency window, 60 s (P3).
const REPEAT_WINDOW: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
