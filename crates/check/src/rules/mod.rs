//! The list of rules. Each rule is implemented in its own file.

pub(crate) mod attempts;
pub(crate) mod balance;
pub(crate) mod canceled_delivered;
pub(crate) mod commit_order;
pub(crate) mod corrupt;
pub(crate) mod dead_letter;
pub(crate) mod delivered_while_paused;
pub(crate) mod delivery_id;
pub(crate) mod double_lease;
pub(crate) mod false_cause;
pub(crate) mod going_back;
pub(crate) mod key_limit;
pub(crate) mod loss;
pub(crate) mod misroute;
pub(crate) mod no_linearization;
pub(crate) mod order;
pub(crate) mod phantom;
pub(crate) mod priority;
pub(crate) mod redelivered_after_ack;
pub(crate) mod refused_delivered;
pub(crate) mod sequence;
pub(crate) mod stale_ack;
pub(crate) mod stored_twice;
pub(crate) mod superseded;
pub(crate) mod torn_transaction;
pub(crate) mod unexplained;

use crate::finding::Sink;
use crate::model::pair::Case;

/// A kind of contract violation that clients can observe.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Rule {
    /// A confirmed message was never delivered or accounted for.
    Loss,
    /// A delivered message was never published.
    Phantom,
    /// A message was delivered although every publish of it was rejected.
    RefusedDelivered,
    /// A message was delivered after a confirmed cancel.
    CanceledDelivered,
    /// A message was delivered to a group of another topic.
    Misroute,
    /// A delivered payload differs from the published one.
    Corrupt,
    /// One message is stored at two positions.
    StoredTwice,
    /// A message was redelivered after a confirmed ack.
    RedeliveredAfterAck,
    /// Two leases on one message overlapped.
    DoubleLease,
    /// A redelivery has a missing or impossible cause or predecessor.
    Unexplained,
    /// A redelivery reports a cause that the history contradicts.
    FalseCause,
    /// A message overtook an earlier message with the same key.
    Order,
    /// A message overtook a ready one of a higher priority.
    Priority,
    /// An attempt number is wrong or exceeds the limit.
    Attempts,
    /// A delivery id was reused or did not increase.
    DeliveryId,
    /// A sequence number was reused or did not increase.
    Sequence,
    /// The counters do not balance, or contradict the recorded acks.
    Balance,
    /// A counter or epoch decreased.
    GoingBack,
    /// Commit indexes contradict the real-time order.
    CommitOrder,
    /// A dead letter is missing, premature or duplicated.
    DeadLetter,
    /// An ack of a superseded delivery succeeded.
    StaleAck,
    /// A message was leased while its group was paused.
    DeliveredWhilePaused,
    /// A key was leased although it was at its limit on leases.
    KeyLimit,
    /// Only part of a transaction took effect.
    TornTransaction,
    /// No order of the operations satisfies the contract.
    NoLinearization,
}

impl Rule {
    /// All rules, in report order.
    pub const ALL: &'static [Self] = <Self as strum::VariantArray>::VARIANTS;

    pub(crate) const COUNT: usize = Self::ALL.len();

    /// The rule's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The rules that need only the operations of one message.
pub(crate) const OF_A_MESSAGE: [fn(&Case<'_>, &mut Sink); 15] = [
    phantom::judge,
    refused_delivered::judge,
    canceled_delivered::judge,
    misroute::judge,
    corrupt::judge,
    stored_twice::judge,
    redelivered_after_ack::judge,
    double_lease::judge,
    unexplained::judge,
    false_cause::judge,
    attempts::judge,
    delivery_id::judge,
    dead_letter::judge,
    delivered_while_paused::judge,
    stale_ack::judge,
];
