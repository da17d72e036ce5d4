//! Result rows: medians over the runs, and ratios to the baselines measured in the same runs.

use std::time::Duration;

use super::measure::Sample;
use super::phase::{Kind, Load, Phase};
use super::target::Side;
use crate::bench::{DiskBaseline, Latency, Spread, median};
use crate::output::{Cell, grouped};

/// The samples of a phase, in the order of the runs.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    broker: Vec<Sample>,
    echo: Vec<Sample>,
    commit: Vec<Sample>,
    single: Vec<Sample>,
    /// The broker's samples in the phase that this one is compared with.
    compared: Vec<Sample>,
    /// The broker's node count, if it is local.
    nodes: Option<u16>,
}

impl Results {
    /// Creates empty results for a broker with `nodes` nodes.
    pub(super) fn of(nodes: Option<u16>) -> Self {
        Self { nodes, ..Self::default() }
    }

    /// Sets the results of the phase that this one is compared with.
    pub(super) fn compare_with(&mut self, other: &Self) {
        self.compared.clone_from(&other.broker);
    }

    pub(super) fn push(&mut self, side: Side, sample: Sample) {
        match side {
            Side::Broker => self.broker.push(sample),
            Side::Echo => self.echo.push(sample),
            Side::Commit => self.commit.push(sample),
            Side::Single => self.single.push(sample),
        }
    }
}

/// Builds the machine-readable row, in the order of [`COLUMNS`].
pub(super) fn full(phase: &Phase, results: &Results) -> Vec<Cell> {
    let Results { broker, echo, commit, single, compared, nodes } = results;
    let of = |samples: &[Sample], figure: fn(&Sample) -> Option<f64>| whole(middle(samples, figure));
    let rate = Spread::of(broker.iter().map(Sample::per_s));
    let load = phase.load;
    let connections = if load.producers > 0 { load.producers } else { load.consumers };
    vec![
        Cell::Text(phase.name.to_owned()),
        Cell::Number(u64::from(connections)),
        Cell::Number(u64::from(load.outstanding) * u64::from(load.lines)),
        Cell::Number(u64::from(load.batch)),
        of(broker, |sample| Some(sample.messages as f64)),
        of(broker, |sample| Some(sample.elapsed.as_millis() as f64)),
        whole(rate.map(|rate| rate.median)),
        of(broker, p50),
        of(broker, p99),
        of(broker, |sample| Some(sample.usage?.cpu.as_millis() as f64)),
        of(broker, |sample| quantile(&sample.latency, 0.999)),
        Cell::Number(u64::from(load.consumers)),
        Cell::Number(u64::from(load.credit)),
        Cell::Number(u64::from(load.value_bytes)),
        Cell::Number(u64::from(load.keys)),
        Cell::Number(broker.len() as u64),
        percent(rate.map(|rate| rate.spread)),
        of(broker, delivered_p50),
        of(broker, |sample| quantile(sample.delivery.as_ref()?, 0.99)),
        of(broker, |sample| quantile(sample.delivery.as_ref()?, 0.999)),
        of(broker, published_per_s),
        percent(middle(broker, |sample| sample.slowest_second)),
        of(broker, cpu_ms_per_million),
        of(broker, |sample| Some(sample.usage?.peak_bytes as f64 / 1024.0)),
        of(echo, |sample| Some(sample.per_s())),
        of(commit, |sample| Some(sample.per_s())),
        percent(ratio(broker, echo, |sample| Some(sample.per_s()))),
        percent(ratio(broker, commit, |sample| Some(sample.per_s()))),
        of(commit, p50),
        percent(ratio(broker, commit, p50)),
        of(commit, delivered_p50),
        percent(ratio(broker, commit, delivered_p50)),
        of(echo, cpu_ms_per_million),
        of(commit, cpu_ms_per_million),
        Cell::number(nodes.map(u64::from)),
        of(broker, |sample| Some(sample.peer_bytes? as f64)),
        percent(middle(broker, |sample| sent_for_each_byte(sample, load))),
        of(single, |sample| Some(sample.per_s())),
        percent(ratio(broker, single, |sample| Some(sample.per_s()))),
        of(single, p50),
        percent(ratio(broker, single, p50)),
        Cell::text(phase.compared_with()),
        percent(ratio(broker, compared, |sample| Some(sample.per_s()))),
        Cell::Number(u64::from(load.waiting)),
        of(broker, bytes_per_waiting),
        Cell::Number(u64::from(load.children)),
        of(broker, |sample| sample.copies_per_s),
        percent(copies_ratio(results)),
    ]
}

/// Builds the human-readable row, in the order of [`SHORT_COLUMNS`].
pub(super) fn short(phase: &Phase, results: &Results) -> Vec<Cell> {
    let Results { broker, echo, commit, .. } = results;
    let text = |text: Option<String>| text.map_or(Cell::Absent, Cell::Text);
    let rate = Spread::of(broker.iter().map(Sample::per_s)).filter(|rate| rate.median > 0.0);
    let times =
        |figure: fn(&Sample) -> Option<f64>| text(ratio(broker, commit, figure).map(|ratio| format!("{ratio:.2}x")));
    let share = |share: Option<f64>| text(share.map(|share| format!("{:.0} %", share * 100.0)));
    let three = |latency: fn(&Sample) -> Option<&Latency>| {
        let figure = |share: f64| {
            let figures = broker.iter().filter_map(|sample| quantile(latency(sample)?, share));
            median(figures).map(|us| format!("{:.2}", us / 1000.0))
        };
        text((|| Some(format!("{} / {} / {}", figure(0.5)?, figure(0.99)?, figure(0.999)?)))())
    };
    let cpu = if phase.kind == Kind::Idle {
        let busy = |sample: &Sample| Some(sample.usage?.cpu.as_secs_f64() / sample.elapsed.as_secs_f64() * 100.0);
        middle(broker, busy).map(|percent| format!("{percent:.1} % of a core"))
    } else {
        middle(broker, Sample::cpu_us_per_message).map(|us| format!("{us:.2}"))
    };
    vec![
        Cell::Text(phase.name.to_owned()),
        text(shape(phase.load)),
        text(rate.map(|rate| grouped(rate.median.round() as u64))),
        share(rate.map(|rate| rate.spread)),
        three(|sample| (sample.latency.count() > 0).then_some(&sample.latency)),
        three(|sample| sample.delivery.as_ref()),
        share(middle(broker, |sample| sample.slowest_second)),
        share(ratio(broker, echo, |sample| Some(sample.per_s()))),
        share(ratio(broker, commit, |sample| Some(sample.per_s()))),
        times(p50),
        times(delivered_p50),
        text(cpu),
        text(middle(commit, Sample::cpu_us_per_message).map(|us| format!("{us:.2}"))),
        text(middle(broker, |sample| Some(sample.usage?.peak_bytes as f64)).map(|bytes| format!("{:.0}", bytes / MIB))),
    ]
}

/// Builds the human-readable row for a cluster, in the order of [`CLUSTER_COLUMNS`].
pub(super) fn short_of_several(phase: &Phase, results: &Results) -> Vec<Cell> {
    let Results { broker, single, .. } = results;
    let text = |text: Option<String>| text.map_or(Cell::Absent, Cell::Text);
    let times = |ratio: Option<f64>| text(ratio.map(|ratio| format!("{ratio:.2}x")));
    let share = ratio(broker, single, |sample| Some(sample.per_s()));
    let mut cells = short(phase, results);
    cells.extend([
        text(share.map(|share| format!("{:.0} %", share * 100.0))),
        times(ratio(broker, single, p50)),
        times(middle(broker, |sample| sent_for_each_byte(sample, phase.load))),
    ]);
    cells
}

/// Builds the human-readable row for the `http` profile, in the order of [`HTTP_COLUMNS`].
pub(super) fn short_of_http(phase: &Phase, results: &Results) -> Vec<Cell> {
    let mut cells = short_with_ratio(phase, results, HTTP_COLUMNS);
    let kib = middle(&results.broker, bytes_per_waiting).map(|bytes| format!("{:.1}", bytes / 1024.0));
    cells.push(Cell::text(kib.as_deref()));
    cells
}

/// Builds the human-readable row for the `sqs` and `groups` profiles, in the order of [`RATIO_COLUMNS`].
pub(super) fn short_of_ratio(phase: &Phase, results: &Results) -> Vec<Cell> {
    short_with_ratio(phase, results, RATIO_COLUMNS)
}

/// Builds the human-readable row for the `fanout` profile, in the order of [`FANOUT_COLUMNS`].
pub(super) fn short_of_fanout(phase: &Phase, results: &Results) -> Vec<Cell> {
    let mut cells = short_with_ratio(phase, results, FANOUT_COLUMNS);
    let copies = middle(&results.broker, |sample| sample.copies_per_s).map(|rate| grouped(rate.round() as u64));
    cells.extend([Cell::text(copies.as_deref()), times_compared(phase, copies_ratio(results))]);
    cells
}

/// The cells of [`short`] that `columns` names, then the rate relative to the compared phase.
fn short_with_ratio(phase: &Phase, results: &Results, columns: &[&str]) -> Vec<Cell> {
    let cells = SHORT_COLUMNS.iter().zip(short(phase, results)).filter(|(name, _)| columns.contains(name));
    let times = times_compared(phase, ratio(&results.broker, &results.compared, |sample| Some(sample.per_s())));
    cells.map(|(_, cell)| cell).chain([times]).collect()
}

fn times_compared(phase: &Phase, ratio: Option<f64>) -> Cell {
    Cell::text(ratio.zip(phase.compared_with()).map(|(ratio, other)| format!("{ratio:.2}x {other}")).as_deref())
}

/// Copies per second relative to the publish rate of the compared phase; the median of the per-run ratios.
fn copies_ratio(results: &Results) -> Option<f64> {
    let pairs = results.broker.iter().zip(&results.compared).filter(|(_, other)| other.messages > 0);
    median(pairs.filter_map(|(own, other)| Some(own.copies_per_s? / other.per_s())))
}

/// Converts the disk baseline into a phase result, so that it fits the same columns.
pub(super) fn disk(floors: &[DiskBaseline]) -> (Phase, Results) {
    let load = Load { producers: 1, lines: 1, outstanding: 1, batch: 1, value_bytes: 4096, ..Load::default() };
    let sample = |floor: &DiskBaseline| Sample {
        messages: floor.syncs,
        elapsed: floor.elapsed,
        latency: floor.latency.clone(),
        delivery: None,
        published: None,
        slowest_second: None,
        usage: None,
        peer_bytes: None,
        bytes_per_waiting: None,
        copies_per_s: None,
    };
    let phase = Phase { name: DISK, kind: Kind::Publish, load };
    (phase, Results { broker: floors.iter().map(sample).collect(), ..Results::default() })
}

/// The median of a figure over the runs.
fn middle(samples: &[Sample], figure: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
    median(samples.iter().filter_map(figure))
}

/// Returns the median of the per-run ratios. Pairing the samples of one run cancels noise that affects both.
fn ratio(broker: &[Sample], floor: &[Sample], figure: impl Fn(&Sample) -> Option<f64>) -> Option<f64> {
    let pairs = broker.iter().zip(floor).filter_map(|(broker, floor)| Some((figure(broker)?, figure(floor)?)));
    median(pairs.filter(|(_, floor)| *floor > 0.0).map(|(broker, floor)| broker / floor))
}

fn quantile(latency: &Latency, share: f64) -> Option<f64> {
    (latency.count() > 0).then(|| latency.quantile_us(share) as f64)
}

fn p50(sample: &Sample) -> Option<f64> {
    quantile(&sample.latency, 0.5)
}

fn p99(sample: &Sample) -> Option<f64> {
    quantile(&sample.latency, 0.99)
}

fn delivered_p50(sample: &Sample) -> Option<f64> {
    quantile(sample.delivery.as_ref()?, 0.5)
}

fn published_per_s(sample: &Sample) -> Option<f64> {
    Some(sample.published? as f64 / sample.elapsed.max(Duration::from_millis(1)).as_secs_f64())
}

/// Bytes sent between nodes per published value byte.
fn sent_for_each_byte(sample: &Sample, load: Load) -> Option<f64> {
    let published = if load.producers > 0 { sample.published.unwrap_or(sample.messages) } else { 0 };
    let value_bytes = published * u64::from(load.value_bytes);
    (value_bytes > 0).then_some(sample.peer_bytes? as f64 / value_bytes as f64)
}

fn bytes_per_waiting(sample: &Sample) -> Option<f64> {
    Some(sample.bytes_per_waiting? as f64)
}

fn cpu_ms_per_million(sample: &Sample) -> Option<f64> {
    Some(sample.cpu_us_per_message()? * 1000.0)
}

fn whole(figure: Option<f64>) -> Cell {
    Cell::number(figure.map(|figure| figure.round() as u64))
}

fn percent(share: Option<f64>) -> Cell {
    whole(share.map(|share| share * 100.0))
}

/// Formats a load as `64x8 + 8 x 256, 1024 B`: connections x requests in flight + consumers x credit, value size.
fn shape(load: Load) -> Option<String> {
    let requests = load.requests_under_way();
    let publish = match load.batch {
        _ if load.producers == 0 => String::new(),
        1 => format!("{}x{requests}", load.producers),
        batch => format!("{}x{requests} of {batch}", load.producers),
    };
    let consume = if load.consumers == 0 { String::new() } else { format!("{} x {}", load.consumers, load.credit) };
    let sides: Vec<String> = [publish, consume].into_iter().filter(|side| !side.is_empty()).collect();
    let keys = if load.keys > 0 { format!(", {} keys", load.keys) } else { String::new() };
    let busy = (!sides.is_empty()).then(|| format!("{}, {} B{keys}", sides.join(" + "), load.value_bytes));
    let waiting = (load.waiting > 0).then(|| format!("{} waiting", grouped(u64::from(load.waiting))));
    let children = match load.children {
        0 => None,
        1 => Some("1 child".to_owned()),
        children => Some(format!("{children} children")),
    };
    busy.into_iter().chain(waiting).chain(children).reduce(|parts, part| format!("{parts}, {part}"))
}

/// The `phase` value of the disk baseline. It appears in `--json` output, so it must not change.
const DISK: &str = "floor: write 4 KiB + fdatasync";
const MIB: f64 = 1024.0 * 1024.0;

/// Machine-readable columns. Add new columns only at the end.
pub(super) const COLUMNS: &[&str] = &[
    "phase",
    "connections",
    "outstanding",
    "batch",
    "messages",
    "elapsed_ms",
    "per_s",
    "p50_us",
    "p99_us",
    "broker_cpu_ms",
    "p999_us",
    "consumers",
    "credit",
    "value_bytes",
    "keys",
    "runs",
    "spread_pct",
    "delivery_p50_us",
    "delivery_p99_us",
    "delivery_p999_us",
    "published_per_s",
    "slowest_second_pct",
    "cpu_ms_per_million",
    "peak_kib",
    "echo_per_s",
    "commit_per_s",
    "of_echo_pct",
    "of_commit_pct",
    "commit_p50_us",
    "p50_of_commit_pct",
    "commit_delivery_p50_us",
    "delivery_p50_of_commit_pct",
    "echo_cpu_ms_per_million",
    "commit_cpu_ms_per_million",
    "nodes",
    "peer_bytes",
    "peer_bytes_of_published_pct",
    "single_per_s",
    "of_single_pct",
    "single_p50_us",
    "p50_of_single_pct",
    "compared_with",
    "of_compared_pct",
    "waiting",
    "bytes_per_waiting",
    "children",
    "copies_per_s",
    "copies_of_compared_pct",
];

/// Human-readable columns for the `http` profile: some of [`SHORT_COLUMNS`], then two more.
pub(super) const HTTP_COLUMNS: &[&str] = &[
    "phase",
    "load",
    "a second",
    "spread",
    "answered in ms (p50 / p99 / p99.9)",
    "CPU us/message",
    "peak MiB",
    "ratio",
    "KiB per waiting consumer",
];

/// Human-readable columns for the `sqs` and `groups` profiles: all of [`HTTP_COLUMNS`] but the last.
pub(super) const RATIO_COLUMNS: &[&str] = HTTP_COLUMNS.split_at(HTTP_COLUMNS.len() - 1).0;

/// Human-readable columns for the `fanout` profile: some of [`SHORT_COLUMNS`], then three more.
pub(super) const FANOUT_COLUMNS: &[&str] = &[
    "phase",
    "load",
    "a second",
    "spread",
    "answered in ms (p50 / p99 / p99.9)",
    "CPU us/message",
    "peak MiB",
    "ratio",
    "copies per second",
    "ratio of copies to publishes",
];

/// Human-readable columns for a single node.
pub(super) const SHORT_COLUMNS: &[&str] = CLUSTER_COLUMNS.split_at(CLUSTER_COLUMNS.len() - OF_SEVERAL).0;

/// Human-readable columns for a cluster.
pub(super) const CLUSTER_COLUMNS: &[&str] = &[
    "phase",
    "load",
    "a second",
    "spread",
    "answered in ms (p50 / p99 / p99.9)",
    "delivered in ms (p50 / p99 / p99.9)",
    "slowest second",
    "of echo",
    "of commit",
    "p50 to commit",
    "delivery to commit",
    "CPU us/message",
    "commit CPU us/message",
    "peak MiB",
    "of one node",
    "p50 to one node",
    "sent between nodes",
];

/// The number of trailing columns that apply only to a cluster.
const OF_SEVERAL: usize = 3;

#[cfg(test)]
mod tests;
