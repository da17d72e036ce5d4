//! Tests of one of three voters with scripted messages: it persists before replying (failure rule 1) and ignores invalid input.

use bytes::Bytes;
use mortarmq_replica::{
    Change, Conflict, EntryKind, Limits, Membership, Output, PeerMessage, ProposeError, Replica, ReplicaConfig,
};
use mortarmq_types::Epoch;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

fn three() -> Membership {
    Membership::new(vec![1, 2, 3], vec![])
}

fn follower(limits: Limits) -> Replica {
    let config = ReplicaConfig { limits, ..ReplicaConfig::new(2, vec![1, 2, 3]) };
    Replica::recover_begin(config).unwrap().finish().unwrap()
}

fn message(kind: MessageType, from: u64, to: u64) -> Message {
    let mut message = Message { from, to, term: 1, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// An append of one entry after `previous`, from leader 1 in epoch 1.
fn append(previous: u64, bytes: usize) -> PeerMessage {
    let entry = Entry { index: previous + 1, term: 1, data: vec![b'x'; bytes].into(), ..Entry::default() };
    let log_term = u64::from(previous > 0);
    let mut append = Message { index: previous, log_term, ..message(MessageType::MsgAppend, 1, 2) };
    append.set_entries(vec![entry].into());
    PeerMessage::new(append).unwrap()
}

fn heartbeat(commit: u64) -> PeerMessage {
    PeerMessage::new(Message { commit, ..message(MessageType::MsgHeartbeat, 1, 2) }).unwrap()
}

/// Drains all outputs. Returns the message types sent, the append numbers and the count of committed entries.
fn drain(replica: &mut Replica) -> (Vec<MessageType>, Vec<u64>, usize) {
    let (mut said, mut appends, mut committed) = (vec![], vec![], 0);
    while let Some(output) = replica.poll_output() {
        match output {
            Output::Send { to, message } => {
                assert_eq!(to, message.to());
                said.push(message.as_raft().get_msg_type());
            }
            Output::Append { ready_number, .. } => appends.push(ready_number),
            Output::Committed { entries } => {
                committed += entries.len();
                replica.handle_applied(entries.last().unwrap().log_index);
            }
            Output::ReadReady { .. } | Output::Role { .. } => {}
        }
    }
    replica.check();
    (said, appends, committed)
}

#[test]
fn rule_1_an_append_is_acknowledged_and_applied_only_once_it_is_persisted() {
    let mut replica = follower(Limits::default());
    replica.handle_message(append(0, 10));
    let (said, appends, _) = drain(&mut replica);
    assert_eq!((said, appends.len()), (vec![], 1));
    // The other two voters committed the entry. The heartbeat response also waits, because it follows the append.
    replica.handle_message(heartbeat(1));
    assert_eq!(drain(&mut replica), (vec![], vec![], 0));
    replica.handle_persisted(appends[0]);
    let answers = vec![MessageType::MsgAppendResponse, MessageType::MsgHeartbeatResponse];
    assert_eq!(drain(&mut replica), (answers, vec![], 1));
}

#[test]
fn rule_1_a_vote_leaves_only_once_it_is_persisted() {
    let mut replica = follower(Limits::default());
    replica.handle_message(PeerMessage::new(message(MessageType::MsgRequestVote, 3, 2)).unwrap());
    let (said, appends, _) = drain(&mut replica);
    assert_eq!((said, appends.len()), (vec![], 1));
    assert_eq!(replica.epoch(), Epoch::ZERO, "P10: an epoch is shown when it is durable");
    replica.handle_persisted(appends[0]);
    assert_eq!(drain(&mut replica).0, [MessageType::MsgRequestVoteResponse]);
    assert_eq!(replica.epoch(), Epoch::new(1));
}

#[test]
fn appends_beyond_what_the_disk_keeps_up_with_are_ignored_until_it_does() {
    let mut replica = follower(Limits { unsynced_bytes: 1000, ..Limits::default() });
    replica.handle_message(append(0, 2000));
    let (_, appends, _) = drain(&mut replica);
    replica.handle_message(append(1, 10));
    assert_eq!(drain(&mut replica).1, []);
    assert_eq!((replica.last_log_index(), replica.unsynced_bytes()), (1, 2000));
    replica.handle_persisted(appends[0]);
    drain(&mut replica);
    replica.handle_message(append(1, 10));
    assert_eq!((drain(&mut replica).1.len(), replica.last_log_index()), (1, 2));
}

#[test]
fn a_message_from_an_impossible_node_or_for_another_is_dropped() {
    let mut replica = follower(Limits::default());
    for (from, to) in [(1 << 48 | 1, 2), (1, 3), (2, 2)] {
        replica.handle_message(PeerMessage::new(message(MessageType::MsgHeartbeat, from, to)).unwrap());
    }
    assert_eq!(drain(&mut replica), (vec![], vec![], 0));
}

#[test]
fn a_follower_accepts_a_leader_that_was_added_after_the_end_of_its_log() {
    let (mut replica, added) = (follower(Limits::default()), 4 << 32 | 1);
    replica.handle_message(PeerMessage::new(message(MessageType::MsgHeartbeat, added, 2)).unwrap());
    let (_, appends, _) = drain(&mut replica);
    replica.handle_persisted(appends[0]);
    assert_eq!(replica.request_read(1).unwrap_err().leader, Some(added));
}

#[test]
fn a_follower_names_the_leader_and_takes_no_proposal() {
    let mut replica = follower(Limits::default());
    replica.handle_message(heartbeat(0));
    let (_, appends, _) = drain(&mut replica);
    replica.handle_persisted(appends[0]);
    assert_eq!(replica.propose(Bytes::from_static(b"a")), Err(ProposeError::NotLeader { leader: Some(1) }));
    assert_eq!(replica.request_read(1).unwrap_err().leader, Some(1));
    assert_eq!(drain(&mut replica).0, [MessageType::MsgHeartbeatResponse], "nothing is forwarded");
}

#[test]
fn a_voter_of_several_waits_for_its_time_out() {
    let mut replica = follower(Limits::default());
    // The election timeout for position 1 of 3 in epoch 0 is 650 ms.
    for _ in 0..12 {
        replica.handle_tick();
    }
    replica.campaign_now();
    assert_eq!(drain(&mut replica), (vec![], vec![], 0));
    replica.handle_tick();
    assert_eq!(drain(&mut replica).0, [MessageType::MsgRequestPreVote; 2]);
}

#[test]
fn rule_1_a_snapshot_is_applied_and_acknowledged_only_once_the_journal_knows() {
    let mut replica = follower(Limits::default());
    replica.handle_message(append(0, 10));
    let (_, appends, _) = drain(&mut replica);
    assert!(!replica.is_at_rest(), "an append is under way");
    replica.handle_persisted(appends[0]);
    replica.handle_message(heartbeat(1));
    assert_eq!(drain(&mut replica).2, 1);
    assert!(replica.is_at_rest() && replica.lacks(9, 1) && !replica.lacks(1, 1));
    assert!(replica.install(9, 1, &three()), "the log begins anew");
    let mut numbers = vec![];
    while let Some(output) = replica.poll_output() {
        match output {
            Output::Append { ready_number, hard_state, entries } => {
                assert_eq!(hard_state.commit, 9);
                assert_eq!(
                    entries.iter().map(|entry| (entry.log_index, entry.kind)).collect::<Vec<_>>(),
                    [(9, EntryKind::Snapshot)]
                );
                numbers.push(ready_number);
            }
            other => panic!("nothing is said or applied before: {other:?}"),
        }
    }
    assert_eq!((numbers.len(), replica.applied_log_index()), (1, 1));
    replica.handle_persisted(numbers[0]);
    assert_eq!(replica.applied_log_index(), 9);
    assert_eq!(drain(&mut replica).0, [MessageType::MsgAppendResponse], "now the leader knows");
    // Later entries are appended after it, and resent entries are only acknowledged.
    replica.handle_message(append(9, 10));
    let (_, appends, _) = drain(&mut replica);
    replica.handle_persisted(appends[0]);
    assert_eq!((drain(&mut replica).0, replica.last_log_index()), (vec![MessageType::MsgAppendResponse], 10));
    assert!(!replica.install(9, 1, &three()));
    assert_eq!(drain(&mut replica).0, [MessageType::MsgAppendResponse]);
}

/// A follower with three entries of epoch 1, of which two are committed.
fn with_three_entries() -> Replica {
    let mut replica = follower(Limits::default());
    (0..3).for_each(|previous| _ = replica.handle_message(append(previous, 10)));
    replica.handle_message(heartbeat(2));
    let (_, appends, _) = drain(&mut replica);
    replica.handle_persisted(appends[0]);
    drain(&mut replica);
    replica
}

#[test]
fn p1_a_message_that_contradicts_the_log_is_a_conflict_and_gets_no_response() {
    let beat =
        |commit, commit_term| Message { term: 2, commit, commit_term, ..message(MessageType::MsgHeartbeat, 3, 2) };
    let after = |index, log_term, term, bytes| {
        let mut append = Message { term: 2, index, log_term, ..message(MessageType::MsgAppend, 3, 2) };
        let entry = Entry { index: index + 1, term, data: vec![b'x'; bytes].into(), ..Entry::default() };
        append.set_entries(vec![entry].into());
        append
    };
    let (lost, diverged) = (|log_index| Conflict::Lost { log_index }, |log_index| Conflict::Diverged { log_index });
    for (case, message, expected) in [
        ("commits beyond the log", beat(4, 2), Some(lost(4))),
        ("the same from an older version", beat(4, 0), Some(lost(4))),
        ("commits another entry", beat(3, 2), Some(lost(3))),
        ("has committed another entry", beat(2, 2), Some(diverged(2))),
        ("replaces a committed entry", after(1, 1, 2, 10), Some(diverged(2))),
        ("follows another committed entry", after(2, 2, 2, 10), Some(diverged(2))),
        ("has other data in the same epoch", after(1, 1, 1, 11), Some(diverged(2))),
        ("commits the last entry", beat(3, 1), None),
        ("repeats a committed entry", after(1, 1, 1, 10), None),
        ("replaces an uncommitted entry", after(2, 1, 2, 10), None),
        ("is ahead", after(9, 2, 2, 10), None),
    ] {
        let (mut replica, message) = (with_three_entries(), PeerMessage::new(message).unwrap());
        assert_eq!(replica.conflict(&message), expected, "{case}");
        assert_eq!(replica.handle_message(message), expected.is_none(), "{case}");
        assert_eq!(drain(&mut replica) == (vec![], vec![], 0), expected.is_some(), "{case}");
    }
}

#[test]
fn p1_a_heartbeat_without_a_term_commits_no_entry_of_an_earlier_leader() {
    let mut replica = with_three_entries();
    let heartbeat = Message { term: 2, commit: 3, ..message(MessageType::MsgHeartbeat, 3, 2) };
    assert!(replica.handle_message(PeerMessage::new(heartbeat).unwrap()));
    assert_eq!(replica.committed_log_index(), 2);
}

#[test]
fn rule_1_sole_voter_syncs_before_campaign() {
    let leader = 1 << 32 | 1;
    let from_leader = |sent: PeerMessage| PeerMessage::new(Message { from: leader, ..sent.as_raft().clone() }).unwrap();
    let mut replica = Replica::recover_begin(ReplicaConfig::new(2, vec![2, leader])).unwrap().finish().unwrap();

    let mut removal = append(0, 0).as_raft().clone();
    removal.entries[0].set_entry_type(EntryType::EntryConfChangeV2);
    removal.entries[0].data = Change::Remove { id: leader }.encode();
    replica.handle_message(from_leader(PeerMessage::new(removal).unwrap()));
    let (_, appends, _) = drain(&mut replica);
    replica.handle_persisted(appends[0]);
    replica.handle_message(from_leader(append(1, 10)));
    replica.handle_message(from_leader(heartbeat(1)));
    let (_, unsynced, _) = drain(&mut replica);

    replica.campaign_now();
    replica.handle_message(PeerMessage::new(message(MessageType::MsgTimeoutNow, leader, 2)).unwrap());
    for _ in 0..40 {
        replica.handle_tick();
    }
    assert_eq!(replica.hard_state().term, 1, "no campaign while entry 2 is unsynced");

    replica.handle_persisted(*unsynced.last().unwrap());
    for _ in 0..40 {
        replica.handle_tick();
        for number in drain(&mut replica).1 {
            replica.handle_persisted(number);
        }
    }
    assert!(replica.is_leader());
    assert_eq!(replica.committed_log_index(), 3);
}
