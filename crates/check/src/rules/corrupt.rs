//! `corrupt`: the hash of a delivered payload differs from the published one.
//!
//! # Source
//! P11: bytes that differ from those stored are never served.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Field;
use crate::model::pair::Case;

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    let sent: Vec<u64> = case.publishes.iter().filter_map(|publish| publish.hash).collect();
    let is_known = !case.publishes.is_empty() && sent.len() == case.publishes.len();
    for pair in &case.pairs {
        for delivery in &pair.deliveries {
            let text = match delivery.hash {
                _ if !is_known => None,
                Some(hash) if sent.contains(&hash) => {
                    sink.judged(Rule::Corrupt);
                    continue;
                }
                Some(_) => Some("The delivered payload differs from the published payload."),
                None if pair.info.gives(Field::Hash) => Some("The delivery has no payload hash."),
                None => None,
            };
            let Some(text) = text else {
                sink.not_judged(Rule::Corrupt);
                continue;
            };
            sink.judged(Rule::Corrupt);
            let found = Found::new(Rule::Corrupt, text.to_owned()).of(case.msg).on(pair.path);
            sink.found(found.by(case.publishes.iter().map(|publish| publish.at)).by([delivery.at]));
        }
    }
}
