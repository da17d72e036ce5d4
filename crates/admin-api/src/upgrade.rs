//! The progress of a rolling upgrade, derived from one node's status.

use crate::{BrokerStatus, NodeHealth};

/// The version that a node reports for a peer whose release is too old to share a cluster with it.
pub const TOO_OLD_RELEASE: &str = "<0.3.0";

/// The release of a node. Release 0.2.0 calls itself 0.1.0, but is the first to report its health.
#[must_use]
pub fn release(version: &str, health: Option<NodeHealth>) -> &str {
    if version == "0.1.0" && health.is_some() { "0.2.0" } else { version }
}

impl BrokerStatus {
    /// The releases of this node and then of each connected peer, as far as they are known.
    #[must_use]
    pub fn releases(&self) -> Vec<(u16, &str)> {
        let mut releases = vec![(self.node_id, release(&self.version, self.health))];
        for peer in &self.peers {
            if let Some(link) = &peer.link
                && link.up
                && let Some(version) = &link.version
            {
                releases.push((peer.id, release(version, link.health)));
            }
        }
        releases
    }

    /// Whether this node supports a later apply version than the one in force.
    #[must_use]
    pub fn awaits_upgrade(&self) -> bool {
        self.apply_version < self.apply_version_max
    }

    /// One sentence for each node that an upgrade waits for.
    #[must_use]
    pub fn upgrade_blockers(&self) -> Vec<String> {
        let releases = self.releases();
        let newest = releases.iter().map(|(_, release)| *release).max_by_key(|it| numbers(it)).unwrap_or_default();

        let mut blockers = Vec::new();
        for (node, release) in releases {
            if release != newest {
                blockers.push(format!("node {node} runs {release} and is not upgraded to {newest}"));
            }
        }

        for peer in &self.peers {
            let node = peer.id;
            let Some(link) = &peer.link else { continue };
            if link.up || !self.awaits_upgrade() {
                continue;
            }

            if matches!(link.version.as_deref(), Some("0.1.0" | TOO_OLD_RELEASE))
                && let Some(error) = &link.error
            {
                blockers.push(format!("cannot connect to node {node}: {error}"));
            } else {
                blockers.push(format!(
                    "the upgrade waits for node {node}, which is unreachable; if it is lost for good, start {newest} \
                     with its node_id and an empty data directory, and run mortarmq members readmit {node}"
                ));
            }
        }
        blockers
    }
}

fn numbers(release: &str) -> Vec<Option<u64>> {
    release.split('.').map(|part| part.parse().ok()).collect()
}
