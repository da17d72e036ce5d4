//! When a group's topic was attached to its source, and which messages of the source were therefore copied into it.

use crate::model::operation::{Operate, OperateKind, Outcome, Publish};
use crate::model::span::{NEVER, Span};

/// The attaches and detaches of one group's topic that were not rejected. Without an attach, it was attached from the
/// start.
#[derive(Debug, Clone, Default)]
pub(crate) struct Link {
    attaches: Vec<Change>,
    detaches: Vec<Change>,
}

/// An attach or detach. Unless it was confirmed, it may take effect at any time after its call, or never.
#[derive(Debug, Clone, Copy)]
struct Change {
    span: Span,
    delay_ms: u64,
}

/// When a message was stored in the source.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    /// Whatever is certainly before this span is before every publish that may have stored the message.
    pub first: Span,
    /// Whatever is certainly after this span is after all of them.
    pub last: Span,
}

impl Stored {
    /// Combines the publishes of a message; `None` if all were rejected. `is_ambiguous` says that each may have stored
    /// it.
    pub(crate) fn of(publishes: &[&Publish], is_ambiguous: bool) -> Option<Self> {
        let taken = || publishes.iter().filter(|publish| publish.outcome != Outcome::Refused);
        let call = taken().map(|publish| publish.span.call).min()?;
        let first = Span { call, ret: NEVER, commit: taken().map(|publish| publish.stored.commit).min().flatten() };
        let confirmed = taken().find(|publish| publish.outcome == Outcome::Ok).filter(|_| !is_ambiguous);
        Some(Self { first, last: confirmed.map_or(Span { commit: None, ..first }, |publish| publish.span) })
    }
}

impl Link {
    /// A link without records.
    pub(crate) const NEW: Self = Self { attaches: Vec::new(), detaches: Vec::new() };

    /// Adds an operation if it is an attach or detach, and returns whether it is one.
    pub(crate) fn add(&mut self, operate: &Operate) -> bool {
        let (changes, delay_ms) = match operate.kind {
            OperateKind::Attach { delay_ms } => (&mut self.attaches, delay_ms),
            OperateKind::Detach => (&mut self.detaches, 0),
            OperateKind::Redrive
            | OperateKind::Replay
            | OperateKind::Purge
            | OperateKind::Leave
            | OperateKind::Revoke => {
                return false;
            }
        };
        match operate.outcome {
            Outcome::Ok => changes.push(Change { span: operate.span, delay_ms }),
            Outcome::Unknown => {
                changes.push(Change { span: Span { ret: NEVER, commit: None, ..operate.span }, delay_ms })
            }
            Outcome::Refused => {}
        }
        true
    }

    /// Whether the message must be copied: it was stored after an attach that no detach can have followed.
    pub(crate) fn must_copy(&self, stored: &Stored) -> bool {
        let lasts = |attach: &Change| self.detaches.iter().all(|detach| detach.span.certainly_before(&attach.span));
        self.all_attaches().any(|attach| attach.is_before(&stored.first) && lasts(attach))
    }

    /// Whether a copy of `later` proves that the same link had the message before it.
    pub(crate) fn is_same_for(&self, stored: &Stored, later: &Stored) -> bool {
        self.attaches_of(later).all(|attach| attach.is_before(&stored.first))
    }

    /// The shortest delay of any link that may have copied the message; `None` if none can have.
    pub(crate) fn least_delay_ms(&self, stored: &Stored) -> Option<u64> {
        self.attaches_of(stored).map(|attach| attach.delay_ms).min()
    }

    /// The attaches whose link may have existed when the message was stored.
    fn attaches_of<'a>(&'a self, stored: &'a Stored) -> impl Iterator<Item = &'a Change> {
        self.all_attaches().filter(|attach| {
            let ends_it = |detach: &Change| attach.is_before(&detach.span) && detach.is_before(&stored.first);
            attach.span.may_precede(&stored.last) && !self.detaches.iter().any(ends_it)
        })
    }

    fn all_attaches(&self) -> impl Iterator<Item = &Change> {
        self.attaches.iter().chain(self.attaches.is_empty().then_some(&FROM_THE_START))
    }
}

impl Change {
    fn is_before(&self, span: &Span) -> bool {
        self.span == FROM_THE_START.span || self.span.certainly_before(span)
    }
}

const FROM_THE_START: Change = Change { span: Span { call: 0, ret: 0, commit: None }, delay_ms: 0 };
