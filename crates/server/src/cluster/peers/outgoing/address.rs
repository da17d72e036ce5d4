//! A peer's address, resolved in the background so that a slow or silent name server cannot cut a node off from its peers.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::runtime::threads::spawn;

/// A host and port from `peers`. Clones share the result of the last successful lookup.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    text: Arc<str>,
    lookup: fn(&str) -> io::Result<Vec<SocketAddr>>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The result of the last successful lookup.
    resolved: Vec<SocketAddr>,
    /// The reason why the last finished lookup failed.
    error: Option<String>,
    /// When the last lookup began.
    begun: Option<Instant>,
    is_running: bool,
}

/// A host name could not be resolved.
#[derive(Debug, thiserror::Error)]
#[error("DNS lookup of {address} failed: {cause}")]
pub(crate) struct DnsError {
    address: Arc<str>,
    cause: String,
}

impl Address {
    pub(super) fn new(text: &str) -> Self {
        let lookup = |text: &str| text.to_socket_addrs().map(Iterator::collect);
        Self { text: text.into(), lookup, state: watch::Sender::default() }
    }

    /// The address as configured.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the socket addresses to connect to, and refreshes them. If the lookup fails or is slow, returns the previous ones.
    pub(super) async fn resolve(&self) -> Result<Vec<SocketAddr>, DnsError> {
        if let Ok(literal) = self.text.parse() {
            return Ok(vec![literal]);
        }
        let (is_new, is_known) = (self.refresh(), !self.state.borrow().resolved.is_empty());
        if is_new || !is_known {
            let wait = if is_known { REFRESH_TIME } else { LOOKUP_TIME };
            // A lookup that takes longer goes on, and a later attempt uses its result.
            let _ = timeout(wait, self.state.subscribe().wait_for(|state| !state.is_running)).await;
        }
        let state = self.state.borrow();
        if state.resolved.is_empty() { Err(self.error(&state)) } else { Ok(state.resolved.clone()) }
    }

    /// The reason why the resolved addresses may be out of date.
    pub(super) fn failure(&self) -> Option<DnsError> {
        let state = self.state.borrow();
        let is_overdue = state.is_running && state.begun.is_some_and(|begun| begun.elapsed() >= LOOKUP_TIME);
        (is_overdue || state.error.is_some()).then(|| self.error(&state))
    }

    fn error(&self, state: &State) -> DnsError {
        let cause = state.error.as_deref().unwrap_or("no response from the name server");
        DnsError { address: Arc::clone(&self.text), cause: cause.to_owned() }
    }

    /// Starts a lookup, unless one is running or has just begun. Returns whether it did.
    fn refresh(&self) -> bool {
        let is_due = self.state.send_if_modified(|state| {
            let is_due = !state.is_running && state.begun.is_none_or(|begun| begun.elapsed() >= REFRESH_TIME);
            if is_due {
                (state.is_running, state.begun) = (true, Some(Instant::now()));
            }
            is_due
        });
        if is_due {
            // `getaddrinfo` cannot be canceled, so it runs on a thread that a shutdown does not wait for.
            let this = self.clone();
            if let Err(error) = spawn("dns", move || this.finish((this.lookup)(&this.text))) {
                self.finish(Err(error));
            }
        }
        is_due
    }

    fn finish(&self, result: io::Result<Vec<SocketAddr>>) {
        self.state.send_modify(|state| {
            state.is_running = false;
            match result {
                Ok(resolved) if resolved.is_empty() => state.error = Some("the name has no address".to_owned()),
                Ok(resolved) => (state.resolved, state.error) = (resolved, None),
                Err(error) => state.error = Some(error.to_string()),
            }
        });
    }
}

/// How long a connection attempt waits for a name that has never been resolved.
const LOOKUP_TIME: Duration = Duration::from_secs(1);
/// How long it waits for a newer result, and the least time between two lookups.
const REFRESH_TIME: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::super::{Dial, connect};
    use super::{Address, Duration, SocketAddr, io};
    use crate::cluster::peers::handshake::Lane;
    use crate::cluster::peers::rig::{dial_to, listening, local_node};
    use mortarmq_util::error_chain;

    type Found = io::Result<Vec<SocketAddr>>;

    /// Resolves any name to the loopback address.
    fn working(text: &str) -> Found {
        let port = text.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port");
        Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
    }

    fn slow(text: &str) -> Found {
        std::thread::sleep(Duration::from_millis(1200));
        working(text)
    }

    fn silent(_: &str) -> Found {
        loop {
            std::thread::park();
        }
    }

    fn failing(_: &str) -> Found {
        Err(io::Error::other("no such name"))
    }

    /// A listening node, known by a host name.
    async fn named() -> (Dial, tokio::task::JoinHandle<()>) {
        let (listener, _) = listening(1, None).await;
        let dial = dial_to(1, &listener.listener);
        let address = Address::new(&dial.address.text().replace("127.0.0.1", "peer.invalid"));
        let task = tokio::spawn(listener.run(4));
        (Dial { address, ..dial }, task)
    }

    /// Connects with a lookup that is due.
    async fn attempt(dial: &mut Dial, lookup: fn(&str) -> Found) -> Result<(), String> {
        dial.address.lookup = lookup;
        dial.address.state.send_modify(|state| state.begun = None);
        connect(&local_node(0), dial, Lane::Query).await.map(drop).map_err(|error| error_chain(&error))
    }

    async fn finish_lookup(dial: &Dial) {
        dial.address.state.subscribe().wait_for(|state| !state.is_running).await.expect("the sender is alive");
    }

    #[tokio::test]
    async fn p12_the_last_address_serves_while_the_name_server_fails_or_is_silent() {
        let (mut dial, _task) = named().await;
        let error = attempt(&mut dial, failing).await.expect_err("no address is known");
        assert!(error.starts_with("DNS lookup of peer.invalid:") && error.ends_with("no such name"), "{error}");
        for lookup in [working, failing, silent, silent] {
            assert_eq!(attempt(&mut dial, lookup).await, Ok(()));
        }
    }

    #[tokio::test]
    async fn p12_a_lookup_that_outlasts_one_attempt_serves_the_next() {
        let (mut dial, _task) = named().await;
        if let Err(error) = attempt(&mut dial, slow).await {
            assert!(error.ends_with("no response from the name server"), "{error}");
        }
        finish_lookup(&dial).await;
        assert_eq!(attempt(&mut dial, slow).await, Ok(()));
    }

    #[tokio::test]
    async fn a_peer_that_has_moved_is_found_once_dns_works_and_until_then_the_error_names_dns() {
        let (mut dial, _task) = named().await;
        let (old, _) = listening(1, None).await;
        dial.address.finish(Ok(vec![old.listener.local_addr().expect("bound")]));
        drop(old);
        dial.address.finish(failing(""));
        let error = attempt(&mut dial, failing).await.expect_err("nothing listens there");
        assert!(error.contains("last known address; DNS lookup of peer.invalid:"), "{error}");
        finish_lookup(&dial).await;
        // This attempt may not wait long enough for the result.
        let _ = attempt(&mut dial, working).await;
        finish_lookup(&dial).await;
        assert_eq!(attempt(&mut dial, working).await, Ok(()));
    }
}
