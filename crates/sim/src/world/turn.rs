//! The shard loop, driven as in the server: feeds inputs, dispatches outputs and ticks when due.

use std::time::Duration;

use mortarmq_node::{Now, Output, PeerFrame, StreamInput, ToConnection};
use mortarmq_types::ConnectionId;

use super::World;
use super::event::{Event, Input};
use super::expected::check_letters;
use super::node::{JournalJob, SegmentJob};

impl World {
    /// Queues an input for a node and schedules a turn of its loop. A node that is down drops the input.
    pub(crate) fn give(&mut self, node: usize, input: Input) {
        let late_us = self.net.delay(2, 20);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.inbox.push_back(input);
        self.turn_by(node, self.now_us + late_us);
    }

    /// Schedules a turn of the loop no later than `at_us`.
    fn turn_by(&mut self, node: usize, at_us: u64) {
        let at_us = at_us.max(self.nodes[node].paused_until_us);
        let life = self.nodes[node].life;
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.turn_at_us.is_none_or(|turn| turn > at_us) {
            process.turn_at_us = Some(at_us);
            self.at(at_us, Event::Turn { node, life });
        }
    }

    /// Schedules the first turn of a node that has just started.
    pub(crate) fn wake(&mut self, node: usize) {
        self.turn_by(node, self.now_us + 1);
    }

    /// Runs one turn of the shard loop.
    pub(crate) fn turn(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let now = machine.clock.now(self.now_us);
        let Some(process) = &mut machine.process else { return };
        if process.turn_at_us != Some(self.now_us) {
            // Another turn superseded this one.
            return;
        }
        if process.is_loop_over {
            return;
        }
        if machine.paused_until_us > self.now_us {
            process.turn_at_us = None;
            let until_us = machine.paused_until_us;
            return self.turn_by(node, until_us);
        }
        process.turn_at_us = None;
        process.turn_began_at = process.node.position().commit_index;
        self.samples.note(self.now_us, process.node.position().commit_index);
        for _ in 0..EVENTS_PER_TURN {
            let Some(input) = self.nodes[node].process.as_mut().and_then(|process| process.inbox.pop_front()) else {
                break;
            };
            self.take(node, now, input);
        }
        self.before_outputs(node, now);
        self.dispatch(node);
        if let Some(process) = &mut self.nodes[node].process
            && process.turns.is_tick_due(&process.node, now)
        {
            process.turns.tick(&mut process.node, now);
            self.dispatch(node);
        }
        if let Some(process) = &self.nodes[node].process {
            self.samples.note(self.now_us, process.node.position().commit_index);
        }
        self.look_closely(node);
        self.expect_limits_kept(node);
        self.expect_replies_in_time(node, now);
        self.expect_no_starved_consumer(node);
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.turns.is_stopped(&process.node, now) {
            process.is_loop_over = true;
            return self.end_if_stopped(node);
        }
        self.plan_next_turn(node);
    }

    /// Unthrottles readers that have caught up, and decides whether to hold back the next batch.
    fn before_outputs(&mut self, node: usize, now: Now) {
        let at = Duration::from_micros(self.now_us);
        let links = &self.links;
        let Some(process) = &mut self.nodes[node].process else { return };
        process.turns.relieve(&mut process.node, now, |connection| Some(links.get(&connection)?.queued_bytes as usize));
        process.turns.before_outputs(&mut process.node, at);
    }

    fn plan_next_turn(&mut self, node: usize) {
        let machine = &self.nodes[node];
        let Some(process) = &machine.process else { return };
        let now = machine.clock.now(self.now_us).monotonic;
        let mut patience_us = process.turns.sleep_timeout_ms(&process.node, now) * 1000;
        if process.turns.awaited_producers(&process.node) > 0 {
            self.tally.reach("group commit linger");
            let linger = process.turns.linger(Duration::from_micros(self.now_us));
            patience_us = u64::try_from(linger.as_micros()).expect("at most a millisecond") + 1;
        }
        let at_us = if process.inbox.is_empty() { self.now_us + patience_us } else { self.now_us + 1 };
        self.turn_by(node, at_us);
    }

    /// Handles an input as the server's event loop does.
    fn take(&mut self, node: usize, now: Now, input: Input) {
        self.note_input(node, &input);
        let Some(process) = &mut self.nodes[node].process else { return };
        let target = &mut process.node;
        match input {
            Input::Stream { connection, input } => target.handle_stream(now, connection, input),
            Input::JournalWritten { ready_number, took } => {
                let at = Duration::from_micros(self.now_us);
                process.turns.journal_written(target, now, at, took, ready_number);
            }
            Input::Peer { frame } => target.handle_peer_frame(now, *frame),
            Input::HandOver => {
                if target.handle_transfer(now, None).is_ok() {
                    self.tally.reach("leadership transferred");
                }
            }
            Input::StandAside => target.handle_begin_shutdown(now),
            Input::SegmentsWritten { ticket } => target.handle_segments_written(now, ticket),
            Input::CheckpointWritten { log_index, written } => {
                target.handle_checkpoint_written(now, log_index, written)
            }
            Input::CatchUpDone { done } => target.handle_catch_up_done(now, *done),
            Input::CheckpointPutOff { log_index } => target.handle_checkpoint_deferred(now, log_index),
            Input::Damaged { range, copy } => target.handle_damage(now, range, copy),
            Input::Disk { state } => target.handle_disk(now, state),
            Input::ReadDone { ticket, result } => target.handle_read(now, ticket, result),
            Input::Stop => process.turns.stop(target, now),
            Input::Query { query, question } => target.handle_query(now, query, question),
            Input::Call { id, call } => self.take_call(node, now, id, *call),
            Input::CallAbandoned { id } => self.take_abandoned(node, now, id),
            Input::Act { query, act } => target.handle_admin(now, query, act),
            Input::Asking { peer } => self.take_admission_request(node, now, peer),
        }
    }

    /// Takes the node's next output, and records what it shows about links, the membership and checkpoints.
    fn next_output(&mut self, node: usize, now: Now) -> Option<Output> {
        let output = loop {
            let mut output = self.nodes[node].process.as_mut()?.node.poll_output(now)?;
            if self.interceptors.iter_mut().all(|keeps| keeps(node, &mut output)) {
                break output;
            }
        };

        self.expect_fit_for_peers(node, &output);
        self.tally_links(node, &output);
        self.identify_copies(&output);
        self.note_occurrences(node, &output);
        self.note_change(node, &output);
        self.note_checkpoint(&output);
        Some(output)
    }

    /// Dispatches the node's outputs in order.
    fn dispatch(&mut self, node: usize) {
        let now = self.nodes[node].clock.now(self.now_us);
        while let Some(output) = self.next_output(node, now) {
            let process = self.nodes[node].process.as_mut().expect("the process just produced an output");
            match output {
                Output::Journal { ready_number, batch } => {
                    process.turns.journal_begun();
                    let commands = batch.entries.len() as u64;
                    process.journal_jobs.push_back(JournalJob::Append { ready_number, batch });
                    self.trace.note(self.now_us, "journal", &[node as u64, ready_number, commands]);
                    self.poke_journal(node);
                }
                Output::Segments { ticket, work } => {
                    self.trace.note(self.now_us, "segments", &[node as u64, ticket, work.len() as u64]);
                    process.segment_jobs.push_back(SegmentJob::Work { ticket, work });
                    self.poke_segments(node);
                }
                Output::CatchUp { work } => {
                    process.segment_jobs.push_back(SegmentJob::CatchUp { work });
                    self.poke_segments(node);
                }
                Output::Checkpoint { meta, snapshot, holds } => {
                    self.trace.note(self.now_us, "checkpoint", &[node as u64, meta.log_index, meta.commit_index.get()]);
                    process.segment_jobs.push_back(SegmentJob::Checkpoint { meta, snapshot, holds });
                    self.poke_segments(node);
                }
                Output::Membership { membership, .. } => process.journal.set_membership(membership),
                Output::ReleaseJournal { log_index, keep_bytes, spares } => {
                    process.journal_jobs.push_back(JournalJob::Release { log_index, keep_bytes, spares });
                    self.poke_journal(node);
                }
                Output::Read { ticket, job } => {
                    process.reads.insert(ticket, job);
                    let at_us = self.now_us + self.disk_rng.delay(20, self.settings.read_us);
                    self.at(at_us, Event::Read { node, life: self.nodes[node].life, ticket });
                }
                Output::Replies { .. }
                | Output::Deliveries { .. }
                | Output::PullEnded { .. }
                | Output::StreamBroken { .. }
                | Output::Notice { .. } => self.send_to_connection(node, now, output),
                Output::Query { query, reply } => {
                    self.nodes[node].tell(reply.position);
                    let at_us = self.now_us + self.net.delay(20, self.settings.link_us);
                    self.at(at_us, Event::Answer { query, reply });
                }
                Output::SendPeer { to, message } => self.send_frame(node, to, &PeerFrame::Log(message)),
                Output::SendCatchUp { to, message } => self.send_frame(node, to, &PeerFrame::CatchUp(message)),
                Output::SendCalls { to, frame } => self.send_frame(node, to, &PeerFrame::Calls(frame)),
                Output::Announce(announcement) => self.announce(node, announcement),
                Output::Misrouted { id, call } => self.pass_call_on(node, id, call),
                Output::Call { id, reply } => self.reply_to_call(node, now, id, reply),
                Output::Role { epoch, is_leader, .. } => {
                    self.trace.note(self.now_us, "role", &[node as u64, epoch.get(), u64::from(is_leader)]);
                    if is_leader {
                        self.note_leader(node, epoch);
                    }
                }
                Output::GroupExpired { .. } | Output::DelaysAdvanced { .. } => {}
            }
        }
    }

    /// Passes on the output of a stream. Deliveries that the connection refuses go back to the node.
    fn send_to_connection(&mut self, node: usize, now: Now, output: Output) {
        let has_deliveries = matches!(output, Output::Deliveries { .. });
        self.note_told(node, &output);
        if has_deliveries {
            self.expect_live(node, &output);
        }

        let (connection, output) = output.for_connection().expect("the caller matched it");
        if let Some(ToConnection::Deliveries { subscription, messages, .. }) =
            self.transfer(connection, self.shard, output)
            && let Some(process) = &mut self.nodes[node].process
        {
            process.node.handle_refused(now, connection, subscription, &messages);
        }
        if has_deliveries {
            self.note_congestion(node, connection);
        }
    }

    /// Records the positions reported to clients. No later crash may roll them back.
    fn note_told(&mut self, node: usize, output: &Output) {
        let machine = &mut self.nodes[node];
        match output {
            Output::Replies { connection, replies } => {
                for reply in replies {
                    machine.tell(reply.position);
                    let position = reply.position.commit_index.get();
                    let is_ok = u64::from(reply.result.is_ok());
                    self.trace.note(self.now_us, "reply", &[connection.get(), position, is_ok]);
                    if let Err(failure) = &reply.result {
                        self.trace.explain(|| format!("{:?}: {}", failure.code, failure.message));
                    }
                }
            }
            Output::Deliveries { connection, messages, .. } => {
                for found in messages {
                    machine.tell(found.position);
                    let numbers = [
                        connection.get(),
                        u64::from(found.partition.get()),
                        found.seq.get(),
                        found.delivery_id.get(),
                        u64::from(found.attempt.get()),
                    ];
                    self.trace.note(self.now_us, "delivery", &numbers);
                    self.trace.explain(|| format!("{:?} after {}", found.cause, found.previous));
                }
            }
            Output::Notice { connection, notice, .. } => {
                self.trace.note(self.now_us, "notice", &[connection.get(), notice.ownership_epoch]);
                self.trace.explain(|| format!("{notice:?}"));
            }
            Output::StreamBroken { connection, end } => {
                self.trace.note(self.now_us, "stream broken", &[connection.get(), end.admitted]);
                self.trace.explain(|| format!("{end:?}"));
            }
            Output::PullEnded { connection, position, result, .. } => {
                machine.tell(*position);
                let count = result.as_ref().map_or(0, |count| u64::from(*count));
                self.trace.note(self.now_us, "pull ended", &[connection.get(), position.commit_index.get(), count]);
            }
            _ => {}
        }
    }

    fn note_input(&mut self, node: usize, input: &Input) {
        let (what, number) = match input {
            Input::Stream { connection, input } => {
                if let StreamInput::Requests(requests) = input {
                    self.tally.requests += requests.len() as u64;
                }
                ("in stream", connection.get())
            }
            Input::Query { query, .. } => ("in query", *query),
            Input::Act { query, .. } => ("in act", *query),
            Input::Call { id, .. } => ("in call", *id),
            Input::CallAbandoned { id } => ("in call abandoned", *id),
            Input::Asking { peer } => ("in asking", u64::from(peer.data_incarnation)),
            Input::Stop => ("in stop", 0),
            Input::JournalWritten { ready_number, .. } => ("in journal written", *ready_number),
            Input::SegmentsWritten { ticket } => ("in segments written", *ticket),
            Input::CheckpointWritten { log_index, .. } => ("in checkpoint written", *log_index),
            Input::CatchUpDone { .. } => ("in catch-up done", 0),
            Input::CheckpointPutOff { log_index } => ("in checkpoint put off", *log_index),
            Input::Damaged { range, .. } => ("in damaged", range.name().1),
            Input::Disk { state } => ("in disk", state.free_bytes),
            Input::ReadDone { ticket, .. } => ("in read", *ticket),
            Input::Peer { frame } => match &**frame {
                PeerFrame::Log(message) => ("in peer", message.from() >> 32),
                PeerFrame::CatchUp(message) => ("in catch-up", message.from >> 32),
                PeerFrame::Calls(frame) => ("in calls", frame.from >> 32),
                PeerFrame::Leads(_) => ("in announcement", 0),
            },
            Input::HandOver => ("in hand over", 0),
            Input::StandAside => ("in stand aside", 0),
        };
        self.trace.note(self.now_us, what, &[node as u64, number]);
        let short = |text: String| text.chars().take(300).collect();
        match input {
            Input::Stream { input, .. } => self.trace.explain(|| short(format!("{input:?}"))),
            Input::Call { call, .. } => self.trace.explain(|| short(format!("{call:?}"))),
            Input::CatchUpDone { done } => self.trace.explain(|| short(format!("{done:?}"))),
            Input::ReadDone { result, .. } => self.trace.explain(|| short(format!("{result:?}"))),
            Input::Damaged { range, .. } => self.trace.explain(|| format!("{range:?}")),
            Input::Peer { frame } => {
                if let PeerFrame::CatchUp(message) = &**frame {
                    self.trace.explain(|| short(format!("{:?} {:?}", message.snapshot, message.word)));
                }
            }
            _ => {}
        }
    }

    fn note_congestion(&mut self, node: usize, connection: ConnectionId) {
        let Some(link) = self.links.get(&connection).filter(|link| link.is_open) else { return };
        let (queued_bytes, stalled_us) = (link.queued_bytes, link.stalled_until_us.saturating_sub(self.now_us));
        // Simulate slow readers exceeding their shared memory limit, with this one chosen for eviction.
        let is_too_much = stalled_us > 1_000_000 && self.net.one_in(2);
        if is_too_much && queued_bytes > self.settings.congested_bytes {
            return self.turn_out(connection);
        }
        let now = self.nodes[node].clock.now(self.now_us);
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.turns.congest(&mut process.node, now, connection, queued_bytes as usize) {
            self.tally.reach("slow reader throttled");
        }
    }

    /// Checks the cheap invariants after each turn, and all invariants periodically.
    fn look_closely(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let commit = process.node.position().commit_index;
        self.retries.note_time(self.now_us, process.node.shard().state().time);
        if commit.get() >= process.checked_at.get() + CHECK_EVERY {
            process.checked_at = commit;
            self.check_all(node);
        }
        self.compare(node);
        self.check_links(node);
        self.find_created_children(node);
        let (told, told_commit) = self.told();
        let Some(process) = &mut self.nodes[node].process else { return };
        let leads = process.node.is_ready();
        let has_led = std::mem::replace(&mut process.led, leads);
        if leads && !has_led {
            process.was_ready = true;
            // Only now is the end of the log applied.
            let position = process.node.position();
            self.note_serving();
            self.reach_with_lag(node, "link resumed by a new leader");
            self.reach_with_move(if self.has_peers() {
                "move task resumed after a failover"
            } else {
                "move task resumed after a restart"
            });
            // A paused leader that was replaced may only now learn what its own epoch committed.
            let is_replaced = position.epoch < told.epoch;
            if !is_replaced && (position < told || position.commit_index < told_commit) {
                self.fail(format!(
                    "P1, P10: leader {} is at {position:?}, but clients have already seen {told:?}",
                    node + 1
                ));
            } else if !is_replaced && self.era().is_power_of_two() {
                // Each check applies thousands of commands, so later leaders are sampled.
                self.expect_retries_recognized(node);
            }
        }
    }

    /// Checks every module's invariants and every group's balance.
    pub(crate) fn check_all(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        process.node.check();
        let state = process.node.shard().state();
        for group in state.groups.values() {
            let counters = state.counters(group);
            let sum = counters.delivered + counters.dropped + counters.dlq + counters.depth;
            assert_eq!(counters.produced, sum, "P9: {counters:?}");

            for (_, partition) in group.partitions.made() {
                self.tally.reach_times("hot key packed", partition.packed().min(1));
                self.tally.reach_times("message delivered in isolation", partition.alone_with().count() as u64);
            }
        }
        check_letters(state);
        self.expect_work_retained(node);
        self.expect_only_ready_evicted(node);
        self.tally.checks += 1;
    }
}

/// Maximum inputs handled before reading the clock and polling the outputs again, as in the server.
const EVENTS_PER_TURN: usize = 512;
/// Commands applied between full invariant checks.
const CHECK_EVERY: u64 = 64;
