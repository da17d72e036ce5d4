//! Parses records in Narad's own format. The result is taken from `status`, never from `outcome`, because the driver that writes
//! both has been known to get `outcome` wrong.

use super::raw::{Raw, RawPaths};
use super::text::Text;
use super::{path_info, publish_with, settle_with, text};
use crate::parse::{Unreadable, VERSION};
use crate::record::{PathInfo, Record, Run};
use crate::words::Outcome;

/// `meta`: the run, with one lease for all its paths.
pub(super) fn meta<'a>(raw: &mut Raw<'a>) -> Record<'a> {
    let lease_ms = raw.visibility_timeout_ms;
    let paths = match raw.paths.take() {
        Some(RawPaths::Narad(topics)) => paths(topics, lease_ms),
        Some(RawPaths::Ours(list)) => list.into_iter().map(path_info).collect(),
        None => Vec::new(),
    };
    Record::Run(Run { v: VERSION, run: text(raw.run_id.take().or(raw.run.take())), lease_ms, paths })
}

/// Each topic's paths: the topic itself, and its children, which have it as their source.
pub(super) fn paths<'a>(topics: Vec<(Text<'a>, Vec<Text<'a>>)>, lease_ms: Option<u64>) -> Vec<PathInfo<'a>> {
    let mut all = Vec::new();
    for (Text(topic), paths) in topics {
        for Text(path) in paths {
            let source = (path != topic).then(|| topic.clone());
            all.push(PathInfo { topic: path.clone(), path, lease_ms, source, ..PathInfo::default() });
        }
    }
    all
}

/// `produce`: its `path` is the topic.
pub(super) fn produce<'a>(raw: &mut Raw<'a>) -> Result<Record<'a>, Unreadable> {
    let outcome = match raw.status {
        _ if raw.ret.is_none() => Outcome::Unknown,
        Some(202) => Outcome::Ok,
        Some(429 | 503) => Outcome::Refused,
        _ => Outcome::Unknown,
    };
    let topic =
        text(raw.path.take().or(raw.topic.take())).ok_or(Unreadable::Missing { op: "produce", field: "path" })?;
    publish_with(raw, "produce", topic, outcome)
}

/// `ack`: only 204 says anything.
pub(super) fn ack<'a>(raw: &mut Raw<'a>) -> Result<Record<'a>, Unreadable> {
    let outcome = if raw.ret.is_some() && raw.status == Some(204) { Outcome::Ok } else { Outcome::Unknown };
    Ok(Record::Ack(settle_with(raw, "ack", outcome)?))
}
