//! Request counters: by op and result code for the wire protocol, by route and status for HTTP, and by action and code for SQS.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use mortarmq_node::ErrorCode;
use mortarmq_wire::Op;

use super::series::Series;

/// One counter per op and result code, including OK.
#[derive(Debug)]
pub(super) struct Requests {
    /// One row per op, holding OK and then every code, in registry order.
    counts: Vec<AtomicU64>,
    /// HTTP responses by route template.
    http: Mutex<BTreeMap<String, Responses>>,
    /// SQS responses by action and code.
    sqs: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
}

/// The number of responses by method and status.
type Responses = BTreeMap<(&'static str, u16), u64>;

/// OK and every code.
const COLUMNS: usize = 1 + ErrorCode::ALL.len();

impl Requests {
    /// Creates the counters at zero.
    pub(super) fn new() -> Self {
        let counts = (0..Op::ALL.len() * COLUMNS).map(|_| AtomicU64::new(0)).collect();
        Self { counts, http: Mutex::default(), sqs: Mutex::default() }
    }

    /// Counts one HTTP response.
    pub(super) fn count_http(&self, method: &'static str, route: &str, status: u16) {
        let mut routes = self.http.lock().unwrap_or_else(PoisonError::into_inner);
        match routes.get_mut(route) {
            Some(counts) => *counts.entry((method, status)).or_default() += 1,
            None => drop(routes.insert(route.to_owned(), [((method, status), 1)].into())),
        }
    }

    fn http_series(&self) -> Series {
        let mut series =
            Series::counter("mortarmq_http_requests", "HTTP responses by route template, method and status");
        for (route, counts) in &*self.http.lock().unwrap_or_else(PoisonError::into_inner) {
            for ((method, status), count) in counts {
                series.add(&[("route", route), ("method", method), ("status", &status.to_string())], *count);
            }
        }
        series
    }

    /// Counts one SQS response.
    pub(super) fn count_sqs(&self, action: &'static str, code: &'static str) {
        *self.sqs.lock().unwrap_or_else(PoisonError::into_inner).entry((action, code)).or_default() += 1;
    }

    fn sqs_series(&self) -> Series {
        let help = "SQS responses by action and error code; OK means success";
        let mut series = Series::counter("mortarmq_sqs_requests", help);
        for ((action, code), count) in &*self.sqs.lock().unwrap_or_else(PoisonError::into_inner) {
            series.add(&[("action", action), ("code", code)], *count);
        }
        series
    }

    /// Counts one request.
    pub(super) fn count(&self, op: Op, code: Option<ErrorCode>) {
        let row = Op::ALL.iter().position(|other| *other == op).expect("ALL holds every op");
        let column = code.map_or(0, column);
        self.counts[row * COLUMNS + column].fetch_add(1, Ordering::Relaxed);
    }

    /// The pairs of op and code that occurred, plus totals of rejections for backpressure and for disk space.
    pub(super) fn series(&self) -> Vec<Series> {
        let help = "Wire protocol requests by op and result code; OK means success";
        let mut requests = Series::counter("mortarmq_requests", help);
        let (mut pushed_back, mut without_space) = (0, 0);
        for (op, row) in Op::ALL.iter().zip(self.counts.chunks(COLUMNS)) {
            let names = std::iter::once("OK").chain(ErrorCode::ALL.iter().map(|code| code.name()));
            for (name, count) in names.zip(row) {
                let count = count.load(Ordering::Relaxed);
                if count > 0 {
                    requests.add(&[("op", op.name()), ("code", name)], count);
                }
            }
            pushed_back += row[column(ErrorCode::Backpressure)].load(Ordering::Relaxed);
            without_space += row[column(ErrorCode::StorageHighWatermark)].load(Ordering::Relaxed);
        }
        let total = |name, help, count| Series::counter(name, help).with(&[], count);
        vec![
            requests,
            self.http_series(),
            self.sqs_series(),
            total("mortarmq_backpressure", "Requests rejected with BACKPRESSURE", pushed_back),
            total(
                "mortarmq_publishes_refused_for_space",
                "Publish requests rejected for lack of disk space (STORAGE_HIGH_WATERMARK)",
                without_space,
            ),
        ]
    }
}

fn column(code: ErrorCode) -> usize {
    1 + ErrorCode::ALL.iter().position(|other| *other == code).expect("ALL holds every code")
}
