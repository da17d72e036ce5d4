//! One metric of one scrape: a name and its rows, encoded in the order in which they were added.

use std::time::Duration;

use mortarmq_admin_api::Durations;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// One metric with all its rows. Values are copied in; they do not change afterwards.
#[derive(Debug)]
pub(super) struct Series {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    rows: Vec<Row>,
}

#[derive(Debug)]
struct Row {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Number(u64),
    Durations(Box<Durations>),
}

impl Series {
    /// A counter. `name` omits `_total`, which the encoder adds.
    pub(super) fn counter(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: MetricType::Counter, rows: Vec::new() }
    }

    /// A gauge.
    pub(super) fn gauge(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: MetricType::Gauge, rows: Vec::new() }
    }

    /// A histogram of durations, in seconds.
    pub(super) fn histogram(name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind: MetricType::Histogram, rows: Vec::new() }
    }

    /// Adds a row to a counter or a gauge.
    pub(super) fn add(&mut self, labels: &[(&'static str, &str)], value: u64) {
        self.push(labels, Value::Number(value));
    }

    /// Adds a row to a histogram.
    pub(super) fn add_durations(&mut self, labels: &[(&'static str, &str)], durations: Durations) {
        self.push(labels, Value::Durations(Box::new(durations)));
    }

    fn push(&mut self, labels: &[(&'static str, &str)], value: Value) {
        let labels = labels.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
        self.rows.push(Row { labels, value });
    }

    /// Adds a row and returns the series.
    pub(super) fn with(mut self, labels: &[(&'static str, &str)], value: u64) -> Self {
        self.add(labels, value);
        self
    }
}

impl Collector for Series {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut metric = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        for row in &self.rows {
            let row_encoder = metric.encode_family(&row.labels)?;
            match (&row.value, self.kind) {
                (Value::Number(value), MetricType::Counter) => ConstCounter::new(*value).encode(row_encoder)?,
                (Value::Number(value), _) => ConstGauge::new(*value).encode(row_encoder)?,
                (Value::Durations(durations), _) => encode_durations(durations, row_encoder)?,
            }
        }
        Ok(())
    }
}

fn encode_durations(durations: &Durations, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
    let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
    // The encoder adds the bucket `+Inf` from the count.
    let buckets: Vec<_> = Durations::BOUNDS_MS.into_iter().map(seconds).zip(durations.buckets).collect();
    encoder.encode_histogram::<NoLabelSet>(seconds(durations.sum_ms), durations.buckets.iter().sum(), &buckets, None)
}
