//! The lock around the engine. Deferred effects run after it is released.

use std::sync::{Mutex, MutexGuard};

use mortarmq_wire::Outcome;
use tokio::sync::{Notify, watch};

use super::Engine;
use crate::errors::ClientError;
use crate::options::ReconnectOptions;
use crate::recording::Observed;

/// The engine as handles and the connection task share it.
#[derive(Debug)]
pub(crate) struct Shared {
    engine: Mutex<Engine>,
    /// Wakes the connection task.
    pub(crate) wake: Notify,
    has_ended: watch::Sender<bool>,
}

impl Shared {
    pub(crate) fn new(reconnect: ReconnectOptions, observed: Option<Observed>) -> Self {
        Self {
            engine: Mutex::new(Engine::new(reconnect, observed)),
            wake: Notify::new(),
            has_ended: watch::Sender::new(false),
        }
    }

    /// Lets `act` work on the engine, then tells whoever is concerned.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Engine) -> T) -> T {
        let mut engine = self.lock();
        let value = act(&mut engine);
        let effects = std::mem::take(&mut engine.effects);
        let is_woken = engine.takes_waking();
        drop(engine);
        effects.fire();
        if is_woken {
            self.wake.notify_one();
        }
        value
    }

    /// Waits until the connection task has ended.
    pub(crate) async fn ended(&self) {
        // The sender is part of `self`, so it cannot be gone.
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Ends the client: whatever is still waited for is answered with `error`.
    pub(crate) fn end(&self, error: &ClientError) {
        self.with(|engine| engine.end(error));
        self.has_ended.send_replace(true);
    }

    fn lock(&self) -> MutexGuard<'_, Engine> {
        self.engine.lock().unwrap_or_else(|poisoned| {
            // An invariant was broken under the lock. What waits is told that its outcome is unknown, and nothing else
            // is done with a state that cannot be trusted.
            let mut engine = poisoned.into_inner();
            engine.end(&ClientError::Closed { outcome: Outcome::Unknown });
            engine
        })
    }
}
