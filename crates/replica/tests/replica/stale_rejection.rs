//! Goal: replication recovers when a delayed rejection makes the leader probe below what the follower has acknowledged, which
//! `raft` 0.7 allows (<https://github.com/tikv/raft-rs/pull/557>). Method: reorder the messages of two voters.

use bytes::Bytes;
use mortarmq_replica::{Limits, Output, PeerMessage, Replica, ReplicaConfig};

#[test]
fn leader_resends_from_log() {
    let mut pair = Pair::new(Limits::default().keep_bytes);
    let probes = pair.deliver_stale_rejection();
    assert_eq!(probes[0].as_raft().index, 1, "the probe starts below the acknowledged index");

    pair.run(4);
    assert_eq!(pair.leader.committed_log_index(), 5);
}

#[test]
fn snapshot_offer_resumes_evicted_log() {
    let mut pair = Pair::new(0);
    assert!(pair.deliver_stale_rejection().is_empty(), "the entries to probe with are evicted");

    pair.run(4);
    assert_eq!(pair.leader.committed_log_index(), 3);
    assert_eq!(pair.leader.followers()[0].lag_bytes, None, "this makes the node offer a snapshot");

    let members = pair.leader.members().clone();
    assert!(!pair.follower.install(3, 1, &members), "the follower only acknowledges the offer");
    pair.run(4);
    assert_eq!(pair.leader.committed_log_index(), 5);
}

/// Two voters, so that nothing commits without the follower.
struct Pair {
    leader: Replica,
    follower: Replica,
}

impl Pair {
    fn new(keep_bytes: u64) -> Self {
        let start = |id| {
            let limits = Limits { keep_bytes, ..Limits::default() };
            let config = ReplicaConfig { limits, ..ReplicaConfig::new(id, vec![1, 2]) };
            Replica::recover_begin(config).unwrap().finish().unwrap()
        };

        let mut pair = Self { leader: start(1), follower: start(2) };
        pair.run(20);
        assert_eq!(pair.leader.committed_log_index(), 1);
        pair
    }

    /// Delivers a rejection of index 3 after its acknowledgment, while the leader probes. Returns what the leader sends.
    fn deliver_stale_rejection(&mut self) -> Vec<PeerMessage> {
        let [second, third, fourth, fifth] = [(); 4].map(|()| {
            self.leader.propose(Bytes::from_static(b"entry")).unwrap();
            step(&mut self.leader, Vec::new())
        });

        let stale = step(&mut self.follower, fourth);
        // The fifth entry is rejected too, which starts the probing.
        for append in [second, third, fifth] {
            step(&mut self.leader, step(&mut self.follower, append));
        }

        let sent = step(&mut self.leader, stale);
        assert_eq!(self.leader.followers()[0].acknowledged, 3);
        sent
    }

    /// Ticks the leader, and delivers all messages in order.
    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.leader.handle_tick();
            let mut sent = step(&mut self.leader, Vec::new());
            while !sent.is_empty() {
                sent = step(&mut self.leader, step(&mut self.follower, sent));
            }
        }
    }
}

/// Handles messages, persists and applies at once, and returns the messages to send.
fn step(replica: &mut Replica, messages: Vec<PeerMessage>) -> Vec<PeerMessage> {
    for message in messages {
        replica.handle_message(message);
    }

    let mut sent = Vec::new();
    while let Some(output) = replica.poll_output() {
        match output {
            Output::Send { message, .. } => sent.push(message),
            Output::Append { ready_number, .. } => replica.handle_persisted(ready_number),
            Output::Committed { entries } => replica.handle_applied(entries.last().unwrap().log_index),
            Output::ReadReady { .. } | Output::Role { .. } => {}
        }
    }

    replica.check();
    sent
}
