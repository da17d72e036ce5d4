//! Derives connection limits from the open file limit, so that connections never use the descriptors that storage needs. Failing
//! to open a segment file terminates the process (failure rule 2), and no number of clients may cause that.

use std::sync::{Arc, Mutex, PoisonError};

use mortarmq_node::PEERS_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::platform::OPEN_FILES_MAX;
use crate::config::Config;

/// Connection limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permits {
    /// The limit of each client listener.
    pub(crate) clients: u32,
    pub(crate) admins: u32,
    /// The limit on connections to the peer listener that have not authenticated yet.
    pub(crate) handshakes: u32,
    /// The descriptors for replicas of shards other than 0.
    pub(crate) replica_files: u64,
}

impl Permits {
    /// Gives the peer listener up to half of the descriptors that clients leave to the admin listener.
    fn with_handshakes(self, limit: u64, pools: u32) -> Self {
        let rest = unreserved(limit) - self.clients * pools;
        let handshakes = HANDSHAKES_MAX.min(rest / 2);
        Self { admins: self.admins.min(rest - handshakes), handshakes, ..self }
    }

    /// Sets aside at least a quarter of the descriptors that clients leave, so that a single node can gain peers while it runs.
    fn with_reserve_for_peers(self, limit: u64, pools: u32) -> Self {
        let rest = unreserved(limit) - self.clients * pools;
        let admins = self.admins.min(rest - rest / 4);
        let handshakes = HANDSHAKES_MAX.min((rest - admins) / 2);
        Self { admins, handshakes, ..self }
    }
}

/// The connection slots of the listeners, which lend descriptors to replicas that the node gains while it runs.
#[derive(Debug, Default)]
pub(crate) struct Lenders(Mutex<Vec<Arc<Semaphore>>>);

impl Lenders {
    pub(crate) fn add(&self, slots: Arc<Semaphore>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(slots);
    }

    /// Takes the descriptors of one replica from the listener with the most free slots, if that keeps as many.
    pub(crate) fn borrow(&self) -> Option<OwnedSemaphorePermit> {
        let lenders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slots = lenders.iter().max_by_key(|slots| slots.available_permits())?;

        let can_spare = slots.available_permits() as u64 >= 2 * FILES_PER_REPLICA;
        can_spare.then(|| Arc::clone(slots).try_acquire_many_owned(FILES_PER_REPLICA as u32).ok())?
    }
}

/// The open file limit is too low to start a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the open file limit is {limit}, but a node needs at least {LIMIT_MIN}; raise it (ulimit -n {FILES_WANTED})")]
pub struct TooFewFiles {
    pub limit: u64,
}

/// Raises the soft open file limit to the hard limit, and divides the descriptors that storage does not need among the
/// listeners.
pub(crate) fn permits(config: &Config, other_replicas: usize) -> Result<Permits, TooFewFiles> {
    let (max_connections, pools) = (config.max_connections, config.client_listeners());
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.or(OPEN_FILES_MAX);
    let is_lower = current.is_some_and(|current| current < wanted.unwrap_or(u64::MAX));
    if is_lower && setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum }).is_err() {
        tracing::debug!("cannot raise the open file limit");
    }
    // `None` means unlimited.
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let peers = config.cluster.as_ref().map_or(0, |cluster| cluster.peers.len());
    let peer_files = peers.saturating_sub(PEERS_MAX) as u64 * FILES_PER_PEER;

    // A replica that gets no descriptors does not start, but the node does.
    let spare = limit.saturating_sub(peer_files + LIMIT_MIN);
    let stored_files = (other_replicas as u64).min(spare / FILES_PER_REPLICA) * FILES_PER_REPLICA;
    let for_listeners = limit.saturating_sub(peer_files + stored_files);

    let mut permits = divide(for_listeners, max_connections, pools).ok_or(TooFewFiles { limit: for_listeners })?;
    let taken = u64::from(permits.clients) * u64::from(pools) + u64::from(permits.admins) + u64::from(HANDSHAKES_MAX);
    permits.replica_files = stored_files + (for_listeners - RESERVED).saturating_sub(taken);

    if permits.clients < max_connections {
        tracing::warn!(
            "the open file limit of {limit} allows {} client connections instead of {max_connections} \
             (max_connections); raise it (ulimit -n {})",
            permits.clients,
            files_wanted(max_connections, pools)
        );
    }
    Ok(if config.cluster.is_some() {
        permits.with_handshakes(for_listeners, pools)
    } else {
        permits.with_reserve_for_peers(for_listeners, pools)
    })
}

/// An open file limit that allows `max_connections` in each of `pools` pools, and at least [`FILES_WANTED`].
fn files_wanted(max_connections: u32, pools: u32) -> u64 {
    let (clients, part) = (u64::from(max_connections) * u64::from(pools), u64::from(ADMIN_PART));
    (RESERVED + (clients * part).div_ceil(part - 1)).next_power_of_two().max(FILES_WANTED.into())
}

/// The number of client connections per listener under an open file limit; `None` if the node cannot start under it.
///
/// # Source
/// docs/reference/configuration.md, `max_connections`.
#[must_use]
pub fn client_permits(limit: u64, max_connections: u32, pools: u32) -> Option<u32> {
    divide(limit, max_connections, pools).map(|permits| permits.clients)
}

/// The open file limit of this process; `None` if unlimited.
pub(crate) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Divides the descriptors among the pools of client connections and the admin listener, which always gets a share.
fn divide(limit: u64, max_connections: u32, pools: u32) -> Option<Permits> {
    if limit < LIMIT_MIN {
        return None;
    }
    let free = unreserved(limit);
    let clients = max_connections.min((free - free / ADMIN_PART) / pools);
    Some(Permits { clients, admins: max_connections.min(free - clients * pools), handshakes: 0, replica_files: 0 })
}

fn unreserved(limit: u64) -> u32 {
    u32::try_from(limit - RESERVED).unwrap_or(u32::MAX)
}

/// Descriptors that no client can take.
///
/// | Count | Use |
/// |--:|---|
/// | 336 | 224 open segment files, 32 fetched ones, 64 deleted ones whose space is being freed, 16 that a checkpoint syncs |
/// | 32 | standard streams, the runtime, listeners, the journal, the scrub and directory scans |
/// | 32 | 4 rejected connections on each of 7 listeners, and 4 spare |
/// | 48 | 5 links and a DNS lookup for each of 8 peers |
const RESERVED: u64 = 448;
/// For each further replica: its segment files as above, its journal and its scrub.
pub(crate) const FILES_PER_REPLICA: u64 = 352;

/// For each further node in `peers`.
const FILES_PER_PEER: u64 = 6;

const LIMIT_MIN: u64 = 512;
/// One in this many connection slots is reserved for the admin listener.
const ADMIN_PART: u32 = 8;
const HANDSHAKES_MAX: u32 = 64;
/// An open file limit that is enough for the default configuration, also in a cluster.
pub const FILES_WANTED: u32 = 16_384;

#[cfg(test)]
mod tests {
    use super::{FILES_WANTED, LIMIT_MIN, Permits, RESERVED, client_permits, divide, files_wanted};

    #[test]
    fn rule_9_connections_never_take_the_file_handles_of_storage() {
        for limit in [LIMIT_MIN, 1024, 4096, 65_536, u64::MAX] {
            for (wanted, pools) in [1, 100, 4096, u32::MAX].into_iter().flat_map(|wanted| [(wanted, 1), (wanted, 4)]) {
                let single = divide(limit, wanted, pools).expect("enough");
                let clustered = single.with_handshakes(limit, pools);
                assert!(clustered.handshakes > 0, "{limit} {wanted}");
                for Permits { clients, admins, handshakes, .. } in [single, clustered] {
                    assert!(clients > 0 && admins > 0, "{limit} {wanted}");
                    let used = u64::from(clients) * u64::from(pools) + u64::from(admins) + u64::from(handshakes);
                    assert!(used + RESERVED <= limit, "{limit} {wanted}");
                    assert!(clients <= wanted && admins <= wanted, "{limit} {wanted}");
                }
            }
        }
        assert_eq!(divide(LIMIT_MIN - 1, 1, 1), None);
        assert_eq!(
            divide(16_384, 4096, 2),
            Some(Permits { clients: 4096, admins: 4096, handshakes: 0, replica_files: 0 })
        );
        assert_eq!(
            divide(8192, 4096, 2),
            Some(Permits { clients: 3388, admins: 968, handshakes: 0, replica_files: 0 })
        );
        assert_eq!(
            divide(16_384, 4096, 1),
            Some(Permits { clients: 4096, admins: 4096, handshakes: 0, replica_files: 0 })
        );
    }

    #[test]
    fn rule_9_single_node_can_gain_peers() {
        for limit in [LIMIT_MIN, 1024, 16_384] {
            for pools in 1..=4 {
                let single = divide(limit, 4096, pools).expect("enough");
                let Permits { clients, admins, handshakes, .. } = single.with_reserve_for_peers(limit, pools);
                assert!(admins > 0 && handshakes > 0, "{limit} {pools}");
                assert!(u64::from(clients * pools + admins + handshakes) + RESERVED <= limit, "{limit} {pools}");
            }
        }
    }

    #[test]
    fn the_suggested_limit_is_enough() {
        assert_eq!(files_wanted(4096, 3), u64::from(FILES_WANTED));
        for (wanted, pools) in [(1, 1), (4096, 3), (4096, 4), (1_000_000, 4)] {
            assert_eq!(client_permits(files_wanted(wanted, pools), wanted, pools), Some(wanted));
        }
    }
}
