//! The progress of a rolling upgrade, derived from one node's status.

use crate::BrokerStatus;

impl BrokerStatus {
    /// The releases of this node and then of each connected peer, as far as they are known.
    #[must_use]
    pub fn releases(&self) -> Vec<(u16, &str)> {
        let mut releases = vec![(self.node_id, self.version.as_str())];
        for peer in &self.peers {
            if let Some(link) = &peer.link
                && link.up
                && let Some(version) = &link.version
            {
                releases.push((peer.id, version));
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
        let newest =
            releases.iter().map(|(_, release)| *release).max_by_key(|it| release_numbers(it)).unwrap_or_default();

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

            let cause = link.error.as_deref().unwrap_or("no link is up");
            blockers.push(format!(
                "the upgrade waits for node {node} ({cause}); if it is lost for good, start {newest} with its node_id and \
                 an empty data directory, and run mortarmq members readmit {node}"
            ));
        }
        blockers
    }
}

/// The parts of a release's name, by which releases are ordered.
#[must_use]
pub fn release_numbers(release: &str) -> Vec<Option<u64>> {
    release.split('.').map(|part| part.parse().ok()).collect()
}
