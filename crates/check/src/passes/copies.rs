//! The copies that a child's group received, by the position of their originals. A link copies each partition of its
//! parent in order, so a copy shows that the link had copied all earlier messages, and that they precede it in the
//! child.
//!
//! # Source
//! P4, P8: a child has every message of its link, and the messages of a key in the parent's order.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use crate::finding::{Found, Sink};
use crate::model::link::{Link, Stored};
use crate::model::location::Location;
use crate::model::operation::{MsgId, Name, Position};
use crate::model::pair::{Case, Pair};
use crate::rules::Rule;
use crate::rules::sequence::TopicPosition;

/// The copies of one group.
#[derive(Debug, Default)]
pub(crate) struct Copies(BTreeMap<TopicPosition, Copied>);

/// A message in its parent.
#[derive(Debug)]
pub(crate) struct Original {
    place: TopicPosition,
    stored: Stored,
    at: Location,
}

#[derive(Debug)]
struct Copied {
    msg: MsgId,
    key: Option<u64>,
    original: Original,
    position: Option<Position>,
    at: Location,
}

impl Original {
    /// Locates a message in the source of a group, if a confirmed publish gives its position.
    pub(crate) fn of(case: &Case<'_>, path: Name) -> Option<Self> {
        let publish = case.ok_publishes().find(|publish| case.context.path(path).sources.contains(&publish.topic))?;
        let (partition, seq) = publish.position?;
        Some(Self { place: (publish.topic, partition, seq), stored: case.stored()?, at: publish.at })
    }
}

impl Copies {
    /// Adds a pair if it is the delivered copy of one known message.
    pub(crate) fn add(&mut self, case: &Case<'_>, pair: &Pair<'_>) {
        let Some(original) = Original::of(case, pair.path).filter(|_| !case.is_ambiguous) else { return };
        let Some(first) = pair.deliveries.first() else { return };
        let copied = Copied { msg: case.msg, key: case.key, original, position: first.position, at: first.at };
        self.0.insert(copied.original.place, copied);
    }

    /// The publish and delivery of a later copy which proves that this message was copied before its link ended.
    pub(crate) fn proof(&self, link: &Link, original: &Original) -> Option<[Location; 2]> {
        let (topic, partition, _) = original.place;
        let (_, next) = self.0.range(original.place..=(topic, partition, u64::MAX)).next()?;
        link.is_same_for(&original.stored, &next.original.stored).then_some([next.original.at, next.at])
    }

    /// Reports each copy that the child stores ahead of an earlier message with its key.
    pub(crate) fn judge_order(&self, path: Name, sink: &mut Sink) {
        let mut previous = HashMap::new();
        for (&(topic, from, _), later) in &self.0 {
            let (Some(key), Some((to, _))) = (later.key, later.position) else { continue };
            let Some(earlier) = previous.insert((topic, from, key, to), later) else { continue };
            sink.judged(Rule::Order);
            if later.position < earlier.position {
                let text =
                    "The child stores the message ahead of one with the same key that precedes it in the parent.";
                let records = [earlier.original.at, later.original.at, earlier.at, later.at];
                let found = Found::new(Rule::Order, text.to_owned()).of(later.msg).on(path).by(records);
                sink.found(Found { other: Some(earlier.msg), ..found });
            }
        }
    }
}
