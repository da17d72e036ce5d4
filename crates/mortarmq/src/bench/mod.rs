//! Measurement tools for `bench`: latency and throughput over an interval, the disk baseline, process resource usage, and the
//! median of several runs.

mod disk;
mod latency;
mod median;
mod process;
mod recorder;

pub(crate) use disk::{DiskBaseline, measure as measure_disk, measure_in as measure_disk_in};
pub(crate) use latency::Latency;
pub(crate) use median::Spread;
pub(crate) use mortarmq_util::median;
pub(crate) use process::Usage;
pub(crate) use recorder::{Recorder, Span};
