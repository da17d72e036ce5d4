//! Limits the payloads that pipelines keep in order to resend them after a break. The payloads of refused publishes count toward no
//! other limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The payload bytes that all pipelines of a node keep. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct ResendBudget(Arc<AtomicUsize>);

/// A share of a [`ResendBudget`], which is released when the reservation is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: ResendBudget,
    bytes: usize,
}

impl ResendBudget {
    pub(super) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Reservation { budget: self.clone(), bytes };
        (before + bytes <= RESEND_BYTES_MAX).then_some(reservation)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The most payload bytes that a node keeps for resending. docs/reference/resources.md states this limit.
const RESEND_BYTES_MAX: usize = 64 << 20;
