//! The AMQP listener: one accept task, plus one task per connection.

use std::sync::Arc;

use mortarmq_amqp::Api;
use mortarmq_service::Queue;
use tokio::sync::mpsc;

use super::{Accepted, Listener};
use crate::runtime::threads::AbortOnPanic;

/// Accepts connections until the node stops. Each holds a clone of `alive`, so that a shutdown waits for it.
pub(crate) async fn listen(listener: Listener, api: Arc<Api>, queue: Arc<Queue>, alive: mpsc::Sender<()>) {
    let _guard = AbortOnPanic;
    loop {
        let Accepted { stream, remote, registration, permit, .. } = tokio::select! {
            accepted = listener.accept() => accepted,
            () = queue.stop_requested() => return,
        };

        let api = Arc::clone(&api);
        let alive = alive.clone();
        tokio::spawn(async move {
            let _guard = AbortOnPanic;
            api.serve(stream, registration, remote.ip()).await;
            drop((permit, alive));
        });
    }
}
