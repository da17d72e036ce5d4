//! The checks at the end of a script.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use mortarmq_types::TopicIncarnation;

use super::{Activity, Script};
use crate::verdict::{judge, verdict};
use crate::world::Event;

impl Script {
    /// Heals all faults, lets the clients finish, and checks the nodes and the history.
    ///
    /// # Panics
    /// If the next publish takes over five seconds, the clients take over a minute, or a check fails.
    pub fn end(&mut self) {
        let awake_ms = self.recover_all();
        self.run_for(awake_ms);

        let confirmed = self.confirmed();
        let is_serving = !self.has_load() || self.run_until(5000, |script| script.confirmed() > confirmed);
        assert!(is_serving, "P12: no publish is confirmed after all faults healed");

        self.stop_producers();
        self.world.happen(Event::EndOfWork);
        let is_drained = self.run_until(60_000, |script| script.world.is_over);
        assert!(is_drained, "P4: work is unfinished after all faults healed: {}", self.world.open_before);

        self.check_equal();
        self.check_history();
    }

    /// Checks that all nodes have the same commit index and the same partition files.
    ///
    /// # Panics
    /// If they do not.
    #[track_caller]
    pub fn check_equal(&mut self) {
        let first = self.world.next_in_use(0);
        let commit_index = self.node(first).position().commit_index;
        let expected = self.compared_files(first);

        for node in self.world.in_use() {
            self.world.check_all(node);
            assert_eq!(self.node(node).position().commit_index, commit_index, "node {first} or {node} is behind");

            let found = self.compared_files(node);
            for path in expected.keys().chain(found.keys()) {
                // The topics of a plan trim their files, which each node also removes in its own time.
                let is_trimmed = self.world.is_spread() && found.contains_key(path) != expected.contains_key(path);
                assert!(
                    is_trimmed || found.get(path) == expected.get(path),
                    "{} differs on nodes {first} and {node}",
                    path.display()
                );
            }
        }
    }

    /// The contents of a node's segment, index and ledger files.
    #[must_use]
    pub fn partition_files(&self, node: usize) -> BTreeMap<PathBuf, Vec<u8>> {
        let read = |path: PathBuf| (path.clone(), self.disk(node).contents(&path).expect("the file was listed"));
        self.files(node, "topics", "").into_iter().map(read).collect()
    }

    /// Leaves out the directories of topics that have moved away since. Each node removes those at its own next checkpoint.
    fn compared_files(&self, node: usize) -> BTreeMap<PathBuf, Vec<u8>> {
        let state = self.node(node).shard().state();
        let mut files = self.partition_files(node);

        if state.applied_placement.last_move_end > 0 {
            let stays: BTreeSet<_> = files.keys().filter_map(|path| stay_of(path)).collect();
            let latest: BTreeMap<_, _> =
                stays.into_iter().filter(|(topic, _)| state.topics.contains_key(topic)).collect();
            files.retain(|path, _| stay_of(path).is_some_and(|(topic, arrival)| latest.get(&topic) == Some(&arrival)));
        }
        files
    }

    /// Ends all faults, and returns the time until the last pause is over.
    pub(in crate::world) fn recover_all(&mut self) -> u64 {
        self.world.is_healing = true;
        self.heal();
        self.resume_segments();
        self.set_consumers(Activity::Working);

        for node in self.nodes() {
            self.world.nodes[node].is_healed = true;
            self.world.nodes[node].slow_sync_us = None;
            self.world.disarm(node);
            self.slow_journal(node, 0);
            self.start(node);
        }

        let awake_us = self.world.nodes.iter().map(|machine| machine.paused_until_us).max().unwrap_or(0);
        awake_us.saturating_sub(self.now_us()) / 1000 + 1
    }

    pub(in crate::world) fn check_history(&mut self) {
        // Requests in flight enter the history with an unknown outcome.
        let world = &mut self.world;
        for number in 0..world.producers.len() {
            world.producer_lost(number);
        }
        for number in 0..world.consumers.len() {
            world.consumer_lost(number);
        }
        world.record_silent_members();
        world.histories.close(&world.topics, world.now_us);

        for history in world.histories.finished() {
            let report = judge(history, world.is_spread()).expect("the simulator wrote the history");
            if let Some(failure) = verdict(&report, &history.name, world.is_over) {
                panic!("{failure}");
            }
        }
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {} at {} us, after {:?}", self.world.settings.seed, self.now_us(), self.tally().reached);
        } else if self.world.histories.finished().is_empty() {
            self.check_history();
        }
    }
}

/// The topic of a partition file, and the move that brought it.
fn stay_of(file: &Path) -> Option<(TopicIncarnation, u64)> {
    let directory = file.iter().nth_back(2)?.to_str()?;
    let (topic, arrival) = directory.split_once('.').unwrap_or((directory, "0"));
    Some((u64::from_str_radix(topic, 16).ok()?.into(), arrival.parse().ok()?))
}
