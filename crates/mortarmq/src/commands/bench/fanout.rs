//! Runs the fan-out phases: publishes to a parent topic and counts the copies that its links make.

use std::time::Instant;

use mortarmq_admin_api::BalanceView;
use mortarmq_client::{Consumer, ConsumerOptions};
use serde::de::IgnoredAny;

use super::measure::{Extent, Plan, Sample, WARM_UP, watched};
use super::phase::{FanoutPhase, Load};
use super::target::Target;
use super::{consume, publish};
use crate::admin::{Admin, Method, Route};
use crate::bench::Span;
use crate::errors::Failure;

/// Runs a fan-out phase on an existing parent, with new children that it deletes afterward.
pub(super) async fn run(
    target: &Target,
    parent: &str,
    phase: FanoutPhase,
    load: Load,
    extent: Extent,
) -> Result<Sample, Failure> {
    let children: Vec<_> = (0..load.children).map(|number| format!("{parent}-child-{number}")).collect();
    let plan = |topic: &str, span| Plan { topic: topic.to_owned(), load, span, epoch: Instant::now() };
    let next_span = || Span::after(WARM_UP, extent.length);
    let mut consumers = Vec::new();
    for (number, child) in (0..).zip(&children) {
        let client = target.make_topic(child).await?;
        attach(target, parent, child).await?;
        if number < load.consumers {
            consumers
                .extend(consume::subscribe(vec![client], &plan(child, next_span()), ConsumerOptions::default()).await?);
        }
    }
    let stopped = consumers.pop_if(|_| phase.stops_consumer);
    let producers = target.connect_all(load.producers).await?;
    let plan = plan(parent, next_span());
    let work = async {
        tokio::try_join!(
            publish::run(producers, &plan),
            copies_per_s(target, &plan),
            consume::run(consumers, &plan, None),
            hold_leases(stopped, plan.span),
        )
    };
    let ((published, copies_per_s, _, ()), used) = watched(target, plan.span, work).await?;
    let client = target.connect().await?;
    for child in &children {
        client.delete_topic(child).await?;
    }
    Ok(Sample { copies_per_s: Some(copies_per_s), ..Sample::of(&published, published.span(), used) })
}

async fn attach(target: &Target, parent: &str, child: &str) -> Result<(), Failure> {
    let (parent, body) = (parent.to_owned(), serde_json::json!({ "child": child }).to_string());
    let route = move |admin: &Admin| {
        admin.send(Route { path: &["v1", "topics", &parent, "children"], query: &[] }, Method::Post(&body))
    };
    target.ask_admin(route).await.map(|_: IgnoredAny| ())
}

/// Reads the link counters at both ends of the measurement window, so that only finished copies count.
async fn copies_per_s(target: &Target, plan: &Plan) -> Result<f64, Failure> {
    let copied_at = async |time: Instant| {
        tokio::time::sleep_until(time.into()).await;
        let balance: BalanceView = target.ask_admin(|admin| admin.get(BALANCE)).await?;
        let copied: u64 = balance.links.iter().filter(|link| link.parent == plan.topic).map(|link| link.copied).sum();
        Ok::<_, Failure>((copied, Instant::now()))
    };
    let (before, begin) = copied_at(plan.span.begin).await?;
    let (after, end) = copied_at(plan.span.end).await?;
    Ok(after.saturating_sub(before) as f64 / (end - begin).as_secs_f64().max(f64::EPSILON))
}

/// Receives messages and settles none until the measurement window ends.
async fn hold_leases(consumer: Option<Consumer>, span: Span) -> Result<(), Failure> {
    let Some(mut consumer) = consumer else { return Ok(()) };
    let mut held = Vec::new();
    while let Ok(Some(delivery)) = tokio::time::timeout_at(span.end.into(), consumer.next()).await {
        held.push(delivery?);
    }
    if held.is_empty() {
        let what = "the stopped consumer received no message, so it held no lease";
        return Err(Failure::unreachable(what, "increase --seconds, and check the load on the machine"));
    }
    Ok(consumer.close().await?)
}

const BALANCE: Route<'static> = Route { path: &["v1", "balance"], query: &[] };
