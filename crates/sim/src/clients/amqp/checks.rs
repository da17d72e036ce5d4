//! Compares what AMQP clients were told with the state, for the rules that their history cannot show.

use std::collections::BTreeMap;

use mortarmq_node::{Delivery, Reply, Response};
use mortarmq_shard::{RouteResult, Routed, State};

use super::client::Stage;
use super::{CLIENT_PREFIX, QUEUE, SESSION_MS, Socket, shared_group};
use crate::clients::value::read_value;
use crate::world::World;

impl Socket {
    pub(super) fn note_replies(&mut self, replies: &[Reply]) {
        for Reply { position, result } in replies {
            self.reported = self.reported.max(position.commit_index);
            if let Ok(Response::Routed(Routed {
                result: RouteResult::QueueFull { .. } | RouteResult::Partial { .. },
                ..
            })) = result
            {
                self.full_replies += 1;
            }
        }
    }
}

impl World {
    /// Checks that a message has only one sequence, however often its channel has resent it.
    pub(super) fn note_amqp_delivery(&mut self, delivery: &Delivery) {
        let Some(message) = read_value(&delivery.record).and_then(|held| held.message.parse().ok()) else { return };

        if self.amqp.sequences.insert(message, delivery.seq).is_some_and(|first| first != delivery.seq) {
            self.fail(format!("P3: AMQP message {message} was stored twice"));
        }
    }

    /// Checks the replies that a client has just read.
    pub(super) fn check_socket(&mut self, socket: &mut Socket) -> Result<(), String> {
        if socket.client.nacks > socket.full_replies {
            return Err("P2: a publish got a nack without a full queue".to_owned());
        }

        let acked = std::mem::take(&mut socket.client.confirmed_acks);
        self.tally.reach_times("AMQP ack confirmed", acked.len() as u64);
        if !acked.is_empty() && socket.era != self.era() {
            self.tally.reach("AMQP connection survived a failover");
        }

        // The only node that has applied the replies may have crashed since.
        let Some(state) = self.newest_state().filter(|state| state.commit_index >= socket.reported) else {
            return Ok(());
        };

        let partition = shared_group(state).and_then(|group| group.partitions.get(0));
        for message in acked {
            if partition.is_some_and(|partition| partition.lease_of(self.amqp.sequences[&message]).is_some()) {
                return Err(format!("P6: a reply preceded the commit of the ack of message {message}"));
            }
        }
        self.check_exclusive_queue(socket, state)
    }

    fn check_exclusive_queue(&self, socket: &Socket, state: &State) -> Result<(), String> {
        let exists = state.topic_by_name(&socket.client.name).is_some();
        let may_be_elsewhere = state.placement.topic(&socket.client.name).is_some();
        let may_have_expired = self.now_us >= socket.opened_us + (SESSION_MS - 10) * 1000;

        match socket.client.stage {
            Stage::Open if !exists && !may_be_elsewhere && !may_have_expired => {
                Err("its exclusive queue was deleted while it was connected".to_owned())
            }
            Stage::Closed if exists => Err("its exclusive queue outlived close-ok".to_owned()),
            Stage::Opening | Stage::Open | Stage::Closing | Stage::Closed | Stage::Gone => Ok(()),
        }
    }

    /// Describes a connection or an exclusive queue that has not ended.
    pub(crate) fn open_amqp(&self) -> Option<String> {
        if let Some(socket) = self.amqp.sockets.values().next() {
            return Some(format!("the connection of {} is {:?}", socket.client.name, socket.client.stage));
        }

        let left = self.newest_state()?.topics.values().find(|topic| topic.name.starts_with(CLIENT_PREFIX))?;
        Some(format!("the exclusive queue {} is not deleted", left.name))
    }

    /// At the end, checks the order of each channel's messages, and passes the history on to the checker.
    pub(crate) fn finish_amqp(&mut self) {
        if self.settings.amqp_clients == 0 {
            return;
        }
        self.histories.others.push(self.amqp.records.close());

        let mut latest = BTreeMap::new();
        for (message, seq) in &self.amqp.sequences {
            if latest.insert(&self.amqp.records.publishers[message], seq) > Some(seq) {
                return self.fail(format!("message {message} of {QUEUE} overtook an earlier one of its channel"));
            }
        }
    }
}
