//! Follows a superseded job to the one that runs in its place.
//!
//! Each link of a chain costs a read of the ledger, so the node remembers where chains lead. Otherwise the results of N jobs of one key
//! would take N²/2 reads.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::time::Instant;

use futures_util::{StreamExt as _, stream};
use lru::LruCache;
use mortarmq_admin_api::MessageId;
use mortarmq_calls::queries;

use super::{JOBS_AT_ONCE, confirmed};
use crate::access::login::Caller;
use crate::queue::{Queue, lock};

/// A later job of the chain, by the group and the id of a superseded one.
pub(crate) struct Successors(Mutex<LruCache<(Option<String>, String), String>>);

impl Successors {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::sparse(KNOWN_MAX)))
    }

    fn remember(&self, group: Option<&str>, earlier: String, later: String) {
        lock(&self.0).put((group.map(str::to_owned), earlier), later);
    }

    fn last_known(&self, group: Option<&str>, id: &str) -> String {
        let mut known = lock(&self.0);
        let mut key = (group.map(str::to_owned), id.to_owned());
        let mut passed = Vec::new();
        while let Some(later) = known.get(&key) {
            passed.push(key.clone());
            key.1.clone_from(later);
        }

        // The first one goes last, so that it is forgotten last.
        for earlier in passed.into_iter().rev() {
            known.put(earlier, key.1.clone());
        }
        key.1
    }
}

impl Queue {
    /// The id of the last job that this node knows to have taken the place of a job, or else that job's own. It may be superseded too.
    #[must_use]
    pub fn last_known_successor(&self, group: Option<&str>, id: &str) -> String {
        self.successors.last_known(group, id)
    }

    /// Follows chains to their ends, or until the deadline or an error, for [`Self::last_known_successor`]. `links` has the id of a
    /// superseded job of each, and that of its successor.
    pub async fn follow_successors(
        &self,
        caller: &Caller,
        group: Option<&str>,
        mut links: Vec<(String, String)>,
        deadline: Instant,
    ) {
        while !links.is_empty() {
            let later: Vec<_> = links.iter().map(|(_, later)| later.clone()).collect();
            links.into_iter().for_each(|(earlier, later)| self.successors.remember(group, earlier, later));

            // Chains merge, and each link is read only once.
            let ends: BTreeSet<_> = later.iter().map(|id| self.last_known_successor(group, id)).collect();
            let in_time = ends.into_iter().take_while(|_| Instant::now() < deadline);
            let reads = stream::iter(in_time).map(|id| self.read_link(caller, group, id));
            links = reads.buffer_unordered(JOBS_AT_ONCE).filter_map(std::future::ready).collect().await;
        }
    }

    /// Forgets where those of these jobs lead that are no longer superseded, as after a seek. Returns whether there was one.
    pub async fn forget_replayed(&self, caller: &Caller, group: Option<&str>, ids: Vec<String>) -> bool {
        let check = |id: String| async move {
            let is_replayed = self.read_link(caller, group, id.clone()).await.is_none();
            if is_replayed {
                lock(&self.successors.0).pop(&(group.map(str::to_owned), id));
            }
            is_replayed
        };
        let checks = stream::iter(ids).map(check).buffer_unordered(JOBS_AT_ONCE);
        checks.collect::<Vec<_>>().await.contains(&true)
    }

    async fn read_link(&self, caller: &Caller, group: Option<&str>, id: String) -> Option<(String, String)> {
        let job = self.find_job(MessageId::parse(&id)?, group.map(str::to_owned)).await.ok()?;
        let response = confirmed(self.query(caller, queries::Job { job }).await).ok()?;
        Some((id, response.view.superseded_by?.id?))
    }
}

/// Keeps the ids within about 10 MiB.
const KNOWN_MAX: NonZeroUsize = NonZeroUsize::new(50_000).unwrap();
