//! A shard's part in the moves of families.
//!
//! # Invariants
//! 1. At most [`MOVES_MAX`] moves are open.
//! 2. An image shares no name or id with the live state or another image, and all of them together are within the quotas. Any of
//!    them can therefore be adopted.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_types::TopicIncarnation;
use strum::VariantArray;

use super::{Entity, Family, Image, IncomingFamily, Key, Progress};
use crate::outcome::Refusal;
use crate::rule::Rule;
use crate::state::State;
use crate::state::quota::Quota;

/// An open move, as one of its two shards sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Move {
    /// The source still serves the family of this entity.
    Sending(Entity),
    /// The source has taken the family out of its live state.
    Exported(Image),
    /// The target imports the files and the state.
    Receiving(Progress, IncomingFamily),
    /// The target has verified the image.
    Prepared(Image),
}

/// The reason that a step of a move is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The move is not open here, or is in a phase that has no such step.
    #[error("the move is not open for this step in this shard")]
    WrongPhase,
    /// The family is part of another move.
    #[error("the topic or exchange is moving to another shard")]
    Moving,
    /// The topic cannot be untied yet.
    #[error("the topic has unfinished jobs with children in another topic, or children of such jobs")]
    HasRelatives,
    /// A shard has no room for another move.
    #[error("a shard takes part in at most {MOVES_MAX} moves at a time")]
    TooMany,
    /// Something has joined or left the family.
    #[error("the family has changed since its copy began")]
    FamilyChanged,
    /// Before apply version 4, the image would have this many bytes.
    #[error(
        "the family's state has {0} bytes, but a move carries at most {IMAGE_BYTES_MAX} until every node is upgraded"
    )]
    TooLarge(usize),
    /// The bytes are not an image.
    #[error("the image is invalid: {0}")]
    Invalid(String),
    /// The shard already has something with this name or id.
    #[error("the shard already has the {0}")]
    Conflict(String),
    /// A piece does not follow the previous one.
    #[error("the piece does not continue the copy")]
    OutOfOrder,
    /// The shard has already assigned ids.
    #[error("only a new shard can be given an id")]
    NotNew,
}

impl Move {
    /// The topics that are not live here, but whose files it keeps.
    pub(crate) fn stored_topics(&self) -> BTreeSet<TopicIncarnation> {
        match self {
            Self::Sending(_) => BTreeSet::new(),
            Self::Receiving(progress, _) => progress.topics(),
            Self::Exported(image) | Self::Prepared(image) => image.state.topics.keys().copied().collect(),
        }
    }

    /// The image, in the phases that have one.
    #[must_use]
    pub const fn image(&self) -> Option<&Image> {
        match self {
            Self::Exported(image) | Self::Prepared(image) => Some(image),
            Self::Sending(_) | Self::Receiving(..) => None,
        }
    }
}

impl State {
    /// Whether a key belongs to an image, so that no shard serves it now.
    #[must_use]
    pub fn is_paused(&self, key: &Key) -> bool {
        self.images().any(|image| image.entity_of(key).is_some())
    }

    /// Whether an open move sends this family.
    #[must_use]
    pub fn is_sending(&self, family: &Family) -> bool {
        self.moves.values().any(|found| matches!(found, Move::Sending(entity) if family.0.contains(entity)))
    }

    /// Whether the shard may have files of a topic.
    pub(crate) fn stores(&self, topic: TopicIncarnation) -> bool {
        let is_copied = |found: &Move| matches!(found, Move::Receiving(progress, _) if progress.has_topic(topic));
        self.topics.contains_key(&topic) || self.is_paused(&Key::Id(topic)) || self.moves.values().any(is_copied)
    }

    /// Lists the exported families in the applied placement, which other nodes mirror.
    pub(crate) fn list_exports(&mut self) {
        let exported = self.moves.iter().filter_map(|(id, found)| match found {
            Move::Exported(image) => Some((*id, image.family())),
            Move::Sending(_) | Move::Receiving(..) | Move::Prepared(_) => None,
        });
        Arc::make_mut(&mut self.applied_placement).exported = exported.collect();
    }

    /// The contents of the images that this shard may have to adopt.
    pub(crate) fn images(&self) -> impl Iterator<Item = &Self> {
        self.moves.values().filter_map(|found| Some(&*found.image()?.state))
    }

    /// Rejects a command that names something in an image. It would otherwise take that for absent.
    pub(crate) fn check_not_moving(&self, is_named: impl Fn(&Self) -> bool) -> Result<(), MoveError> {
        if self.images().any(is_named) { Err(MoveError::Moving) } else { Ok(()) }
    }

    /// Checks that invariant 2 would hold with one more image.
    pub(crate) fn check_adoptable(&self, image: &Self) -> Result<(), Refusal> {
        let (needed, active) = (image.defaults().apply_version, self.defaults().apply_version);
        if image.has(Rule::MoveChecksTargetVersion) && needed > active {
            return Err(Refusal::ApplyVersion { needed, active });
        }

        let others = self.images().chain([self]);
        if let Some(what) = others.into_iter().find_map(|other| other.conflict_with(image)) {
            return Err(MoveError::Conflict(what).into());
        }
        if let Some(id) = image.group_ids().find(|id| !self.may_have_assigned(*id)) {
            return Err(MoveError::Invalid(format!("the shard has yet to assign the group id {id}")).into());
        }

        Quota::VARIANTS.iter().try_for_each(|quota| self.check_quota(*quota, image.live_usage(*quota)))
    }

    /// Asserts the invariants.
    pub(crate) fn check_moves(&self) {
        assert!(self.moves.len() <= MOVES_MAX, "moves, invariant 1");
        if self.images().next().is_none() {
            return;
        }

        let mut rest = self.clone();
        while let Some((id, found)) = rest.moves.pop_first() {
            let Some(image) = found.image() else { continue };
            image.state.check();
            assert!(image.state.last_topic <= self.last_topic, "moves, invariant 2: the incarnations of {id}");
            assert_eq!(rest.check_adoptable(&image.state), Ok(()), "moves, invariant 2: {id}");
        }
    }

    /// Describes a name or an id that both states have.
    fn conflict_with(&self, image: &Self) -> Option<String> {
        if let Some(key) = image.names.keys().find(|key| self.names.contains_key(*key)) {
            return Some(format!("topic {:?}", crate::names::lower_case_name(key)));
        }
        let reserved: BTreeSet<_> = self.reserved_incarnations().collect();
        let mut ids = image.topics.keys().copied().chain(image.reserved_incarnations());
        if let Some(id) = ids.find(|id| self.topics.contains_key(id) || reserved.contains(id)) {
            return Some(format!("topic id {}", id.to_hex()));
        }
        if let Some(id) = image.group_ids().find(|id| self.topic_read_by(*id).is_some()) {
            return Some(format!("group id {id}"));
        }

        let mut names = image.catalog.exchanges.iter().map(|exchange| &exchange.definition.name);
        names.find(|name| self.catalog.exchanges.get(name).is_some()).map(|name| format!("exchange {name:?}"))
    }
}

/// The most bytes of an image before apply version 4, in which `apply` encodes and decodes it.
pub const IMAGE_BYTES_MAX: usize = 32 << 20;
/// The most open moves of a shard, which bounds the memory of their images.
pub const MOVES_MAX: usize = 8;
