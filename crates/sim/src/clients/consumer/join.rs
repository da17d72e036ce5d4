//! Start of a consumer's membership: it connects, finds its topic, and joins or resumes.

use mortarmq_node::{ErrorCode, Reply, Request, Response, Subscribe};
use mortarmq_shard::StartPolicy;
use mortarmq_types::MemberId;

use super::{Expect, FIND, Member, SUBSCRIPTION};
use crate::topics::LETTERS_GROUP;
use crate::world::{Client, Event, World};

impl World {
    pub(crate) fn connect_consumer(&mut self, number: usize) {
        if self.consumers[number].connection.is_some() {
            return;
        }
        let client = Client::Consumer(number);
        let Some(connection) = self.open_link(client) else {
            let at_us = self.now_us + self.net.delay(10_000, 60_000);
            return self.at(at_us, Event::Connect { client });
        };
        self.consumers[number].connection = Some(connection);
        self.find_topic(number);
    }

    pub(super) fn find_topic(&mut self, number: usize) {
        if self.consumers[number].group.is_none() && self.is_child_without_letters(self.consumers[number].topic) {
            // With many such lookups, one would always be in flight, and the run could never end.
            return self.find_later(number);
        }
        let consumer = &mut self.consumers[number];
        let Some(connection) = consumer.connection else { return };
        consumer.expects.push_back(Expect::Found);
        let request = match consumer.group {
            Some(_) => self.topics.declare(consumer.topic),
            None => Request::Metadata { names: vec![format!("$dlq.{}", self.topics.get(consumer.topic).name)] },
        };
        self.send(connection, vec![request]);
    }

    pub(super) fn find_later(&mut self, number: usize) {
        let at_us = self.now_us + self.consumers[number].rng.delay(20_000, 100_000);
        self.at(at_us, Event::Act { client: Client::Consumer(number), token: FIND });
    }

    /// Joins as a new member, or resumes the current one.
    pub(super) fn join(&mut self, number: usize) {
        let consumer = &self.consumers[number];
        if consumer.member.is_some_and(|member| Some(member.topic) != consumer.incarnation) {
            self.forget_deleted_member(number);
        }
        let resumed = self.consumers[number].member;
        self.join_as(number, resumed);
    }

    /// The topic was deleted, and the member's deliveries with it.
    fn forget_deleted_member(&mut self, number: usize) {
        self.record_left(number, self.consumers[number].heard_ns, None);
        self.be_another(number);
    }

    /// Resumes the given member, or joins as a new one.
    pub(super) fn join_as(&mut self, number: usize, resumed: Option<Member>) {
        let (member, secret) = (self.net.next_u64() >> 1 | 1, self.net.next_u64() >> 1);
        let (now_ns, is_exclusive) = (self.now_ns(), self.plan_of(number).is_some_and(|plan| plan.is_exclusive));
        let consumer = &mut self.consumers[number];
        let (Some(connection), Some(topic)) = (consumer.connection, consumer.incarnation) else { return };
        let (group, options, window) = match consumer.group {
            Some(group) => {
                let plan = &self.topics.get(consumer.topic).groups[group];
                (plan.name.clone(), plan.options_in(topic), plan.window)
            }
            None => (LETTERS_GROUP.to_owned(), String::new(), 64),
        };
        let resume = resumed.map(|member| {
            let held: Vec<String> = consumer.held.keys().map(u64::to_string).collect();
            format!(
                "\"resume\":{{\"member_id\":{},\"secret\":{},\"held\":[{}]}}",
                member.id,
                member.secret,
                held.join(",")
            )
        });
        let is_resume = resume.is_some();
        let options: Vec<String> = [(!options.is_empty()).then_some(options), resume].into_iter().flatten().collect();
        consumer.joined_call_ns = now_ns;
        consumer.requested_member = resumed.map_or(MemberId::new(member), |resumed| resumed.id);
        consumer.expects.push_back(Expect::Joined { is_resume });
        let request = Request::Subscribe(Subscribe {
            topic,
            group,
            is_exclusive,
            start: StartPolicy::Earliest,
            credit_messages: window,
            credit_bytes: u32::MAX,
            options: format!("{{{}}}", options.join(",")),
            subscription: SUBSCRIPTION,
            member: MemberId::new(member),
            secret,
        });
        self.send(connection, vec![request]);
    }

    pub(super) fn consumer_found(&mut self, number: usize, reply: Reply) {
        let topic = self.consumers[number].topic;
        match reply.result {
            Ok(Response::Declared { topic: incarnation, .. }) => {
                if self.topics.learn(topic, incarnation) {
                    self.topic_is_new(incarnation);
                }
                if self.topics.get(topic).current == Some(incarnation) {
                    self.consumers[number].incarnation = Some(incarnation);
                    return self.join(number);
                }
            }
            Ok(Response::Metadata(view)) => {
                if let (Some(found), Some(source)) = (view.topics.first(), self.topics.get(topic).current) {
                    self.letters.insert(found.topic, source);
                    self.consumers[number].incarnation = Some(found.topic);
                    return self.join(number);
                }

                // The successor of a deleted topic may never get a dead letter, and so never end the old member by a join.
                let (consumer, current) = (&self.consumers[number], self.topics.get(topic).current);
                let source = consumer.member.and_then(|member| self.letters.get(&member.topic).copied());
                let is_deleted = view.topics.is_empty() && source.is_some() && source != current;
                if is_deleted && self.is_healing && !consumer.plans.is_empty() {
                    self.forget_deleted_member(number);
                }
            }
            Ok(other) => return self.fail(format!("unexpected response to a topic lookup: {other:?}")),
            Err(failure) => {
                if self.sends_elsewhere(&failure) {
                    let connection = self.consumers[number].connection;
                    return self.go_elsewhere(connection);
                }
            }
        }
        self.find_later(number);
    }

    pub(super) fn consumer_joined(&mut self, number: usize, is_resume: bool, reply: Reply) {
        match reply.result {
            Ok(Response::Subscribed { member, secret, .. }) => {
                let life = self.era();
                let consumer = &mut self.consumers[number];
                let Some(topic) = consumer.incarnation else { return };
                if is_resume && consumer.member.is_some_and(|known| (known.id, known.secret) != (member, secret)) {
                    return self.fail(format!("consumer {number} was resumed as another member"));
                }
                if member != consumer.requested_member {
                    return self.fail(format!("P5: consumer {number} was subscribed as another member, {member}"));
                }

                consumer.joined_era = (!is_resume).then_some(life);
                consumer.is_joined = true;
                consumer.heard_ns = consumer.joined_call_ns;
                consumer.member = Some(Member { id: member, secret, topic });
                let (of_topic, group) = (consumer.topic, consumer.group);
                group.into_iter().for_each(|group| self.topics.get_mut(of_topic).note_group(group, Some(topic)));
                if !is_resume {
                    // The planned actions belonged to the previous member.
                    self.consumers[number].plans.clear();
                }
                if is_resume {
                    self.tally.reach("resumed");
                    let consumer = &self.consumers[number];
                    if consumer.held.values().any(|held| held.life != life) {
                        self.reach_across("resumed after a restart", "resumed after a failover");
                    }
                    self.expect_rest(number, member);
                    self.settle_again(number);
                    self.repeat_transactions(number);
                }
                self.consumers[number].next_heartbeat_us = 0;
                self.heartbeat(number);
                self.pull(number);
            }
            Ok(other) => self.fail(format!("unexpected response to a subscribe: {other:?}")),
            Err(failure) if failure.code == ErrorCode::UnknownMember => {
                if !is_resume {
                    return self.fail(format!("a new consumer was rejected: {failure:?}"));
                }
                self.member_is_gone(number);
            }
            Err(failure) if !self.may_refuse_join(number, &failure) => {
                self.fail(format!("a valid join was rejected: {failure:?}"))
            }
            Err(failure) => {
                let topic = self.consumers[number].incarnation.take();
                self.note_mismatch(number, topic, &failure);
                if !is_resume && failure.outcome == mortarmq_node::Outcome::Unknown {
                    self.joined_in_vain(number, topic);
                }
                if self.sends_elsewhere(&failure) {
                    let connection = self.consumers[number].connection;
                    return self.go_elsewhere(connection);
                }
                self.find_later(number);
            }
        }
    }
}
