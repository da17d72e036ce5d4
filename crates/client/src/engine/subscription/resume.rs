//! Session resumption: a reconnected consumer keeps its session and its leases.

use std::collections::BTreeSet;

use mortarmq_types::{DeliveryId, MemberId, Position};
use mortarmq_wire::ops::SubscribeOk;
use mortarmq_wire::{ErrorCode, Op};
use serde_json::{Map, Value, json};

use super::{Effects, Home, Item, Subscription};
use crate::delivery::Delivery;
use crate::errors::{ClientError, ServerError, SettleError};

/// A session's member ID and the secret that authorizes resuming it.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    member_id: MemberId,
    secret: u64,
}

impl Identity {
    pub(super) const fn of(ok: &SubscribeOk) -> Self {
        Self { member_id: ok.member_id, secret: ok.secret }
    }
}

/// Omits the secret, because debug output ends up in logs.
impl std::fmt::Debug for Identity {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Identity").field("member_id", &self.member_id).finish_non_exhaustive()
    }
}

impl Subscription {
    /// Builds the JSON options of a SUB that resumes the session.
    pub(super) fn resume_options(&self, identity: Identity) -> Vec<u8> {
        // The broker accepted these options earlier, so they are a JSON object or empty.
        let mut options: Map<String, Value> = serde_json::from_slice(&self.settings.options).unwrap_or_default();
        let held: Vec<u64> = self.held().into_iter().take(HELD_MAX).map(DeliveryId::get).collect();
        let resume = json!({"member_id": identity.member_id.get(), "secret": identity.secret, "held": held});
        options.insert("resume".to_owned(), resume);
        Value::Object(options).to_string().into_bytes()
    }

    /// Gives up the deliveries of a session that the broker does not know. They are never settled: the broker may have
    /// been replaced by one that uses the same ids for other messages.
    pub(super) fn lose_deliveries(&mut self, effects: &mut Effects) {
        self.home.session = self.home.session.wrapping_add(1);
        self.hand_over.lose_all();
        for item in self.settles.take_all() {
            self.reject(item, effects);
        }
    }

    /// The number of the current session.
    pub(crate) const fn session(&self) -> u32 {
        self.home.session
    }

    /// Whether a delivery belongs to the current session.
    pub(crate) const fn is_current(&self, home: &Home) -> bool {
        home.session == self.home.session
    }

    /// Fails a settle of a lost session.
    pub(crate) fn reject(&self, item: Item, effects: &mut Effects) {
        let error = if item.is_uncertain { SettleError::UnknownDelivery } else { SettleError::LeaseLost };
        self.answer(item, None, Err(error), effects);
    }

    /// Checks that a transaction names no delivery of a lost session.
    pub(crate) fn check_current(&self, deliveries: &[&Delivery]) -> Result<(), ClientError> {
        if deliveries.iter().all(|delivery| self.is_current(&delivery.home)) {
            return Ok(());
        }

        let text = "a lease has ended with its session; nothing was acked or stored".to_owned();
        Err(Box::new(ServerError::from_code(
            ErrorCode::StaleOwner.number(),
            Op::Transaction,
            text,
            Position::default(),
        ))
        .into())
    }

    /// The deliveries that the broker need not resend: buffered, with the handler, or being settled.
    fn held(&self) -> BTreeSet<DeliveryId> {
        self.hand_over.held_ids().chain(self.settles.delivery_ids()).collect()
    }
}

/// The maximum number of delivery IDs in a resume, well within the 256 KiB limit on options. The broker resends the
/// rest, and the dispatcher discards them as duplicates.
const HELD_MAX: usize = 8192;
