//! The operator's attaches and detaches. They are calls, and run alongside its other operations.

use mortarmq_history::{OperateKind, Outcome};
use mortarmq_node::{AdminOperation, Call, CallReply, CallResponse, CatalogChange, ErrorCode, QueryResponse, Settings};
use mortarmq_shard::{NewLink, Setting};
use mortarmq_types::TopicIncarnation;

use super::changes::settings;
use crate::history::LinkChange;
use crate::plan::Action;
use crate::world::{Caller, Event, World};

impl World {
    /// Attaches or creates a child. Waits for its group first, which never counts what retention removed before its
    /// creation.
    pub(super) fn attach(&mut self, child: u64, delay_ms: u64) {
        let Some((topic, parent)) = self.child_and_parent(child).filter(|(topic, _)| self.link_of(*topic).is_none())
        else {
            return;
        };
        let plan = self.topics.get(topic);
        let (of, group) = (plan.current, &plan.groups[0]);
        let is_ready = plan.is_created_as_child || (of.is_some() && group.made_in == of);
        let Some(parent) = self.topics.get(parent).current.filter(|_| is_ready) else {
            return self.at(self.now_us + RETRY_US, Event::Action(Action::Attach { child, delay_ms }));
        };
        let link = NewLink { parent, delay_ms, equal_schemas: 0 };
        let change = match of {
            Some(child) => CatalogChange::Attach { child, link },
            None => CatalogChange::CreateTopic {
                name: plan.name.clone(),
                settings: settings([
                    (Setting::Partitions, u64::from(plan.partitions)),
                    (Setting::RetentionBytes, self.settings.retention_bytes),
                    (Setting::MaxAttempts, u64::from(group.max_attempts)),
                    (Setting::LeaseMs, group.lease_ms),
                    (Setting::Order, 0),
                    (Setting::RetryBackoffBaseMs, 0),
                ]),
                queue: Settings::new(),
                omits_queue: false,
                owner: None,
                schema: None,
                link: Some(link),
                profile: None,
                is_routed: false,
            },
        };
        self.change_link(LinkChange::new(OperateKind::Attach { delay_ms }, topic, of, parent, self.now_ns()), change);
    }

    /// Detaches a child.
    pub(super) fn detach(&mut self, child: u64) {
        let Some((topic, _)) = self.child_and_parent(child) else { return };
        let Some((parent, child)) = self.link_of(topic) else { return };
        let groups = self.newest_state().into_iter().flat_map(|state| state.groups.values());
        let mut partitions = groups.filter(|group| group.topic == child).flat_map(|group| group.partitions.made());
        let is_leased =
            partitions.any(|(_, partition)| partition.unsettled().any(|(_, entry)| entry.lease().is_some()));
        drop(partitions);
        self.tally.reach_times("detach while copies are leased", u64::from(is_leased));
        let record = LinkChange::new(OperateKind::Detach, topic, Some(child), parent, self.now_ns());
        self.change_link(record, CatalogChange::Detach { parent, child });
    }

    fn change_link(&mut self, record: LinkChange, change: CatalogChange) {
        self.tally.operations += 1;
        let caller = Caller::Link { change: self.histories.link_changes.len() };
        self.histories.link_changes.push(record);
        self.call(caller, Call::Admin(AdminOperation::Catalog(change)));
    }

    /// Records the result of an attach or detach, and repeats one that a fault interrupted.
    pub(crate) fn link_changed(&mut self, change: usize, reply: &CallReply) {
        let now_ns = self.now_ns();
        let record = &mut self.histories.link_changes[change];
        let child = (record.topic - self.topics.parents()) as u64;
        let action = match record.kind {
            OperateKind::Attach { delay_ms } => Action::Attach { child, delay_ms },
            _ => Action::Detach { child },
        };
        let failure = match &reply.result {
            Ok(response) => {
                (record.outcome, record.answer) = (Outcome::Ok, Some((now_ns, reply.position)));
                let has_dropped = matches!(response, CallResponse::Query(found)
                    if matches!(&**found, QueryResponse::Repositioned(moved) if moved.dropped > 0));
                self.tally.reach_times("detach with lag", u64::from(has_dropped));
                self.tally.reach_times("topic created as a child", u64::from(record.child.is_none()));
                return self
                    .tally
                    .reach_times("delay link", u64::from(matches!(action, Action::Attach { delay_ms: 1.., .. })));
            }
            Err(failure) => failure,
        };
        if failure.outcome == mortarmq_node::Outcome::Refused {
            record.outcome = Outcome::Refused;
        } else if record.kind == OperateKind::Detach {
            self.tally.reach("detach interrupted");
        }
        if failure.code != ErrorCode::LinkConflict {
            self.at(self.now_us + RETRY_US, Event::Action(action));
        }
    }

    /// Records that deleting a topic may end the links to its children.
    pub(super) fn record_parent_deleted(&mut self, parent: usize) {
        let Some(id) = self.topics.get(parent).current else { return };
        for topic in (0..self.topics.len()).filter(|topic| self.topics.get(*topic).parent == Some(parent)) {
            let record = LinkChange::new(OperateKind::Detach, topic, None, id, self.now_ns());
            self.histories.link_changes.push(record);
        }
    }

    /// Learns the incarnations of topics that were created as children, even if the response is lost.
    pub(crate) fn find_created_children(&mut self, node: usize) {
        for topic in 0..self.topics.len() {
            let (plan, Some(process)) = (self.topics.get(topic), &self.nodes[node].process) else { return };
            if plan.is_created_as_child
                && plan.current.is_none()
                && let Some((id, _)) = process.node.shard().state().topic_by_name(&plan.name)
            {
                self.topics.learn(topic, id);
                self.topic_is_new(id);
            }
        }
    }

    /// Whether a topic is a child that has no dead-letter topic.
    pub(crate) fn is_child_without_letters(&self, topic: usize) -> bool {
        let plan = self.topics.get(topic);
        plan.parent.is_some() && plan.current.and_then(|id| self.newest_state()?.dead_letters_of(id)).is_none()
    }

    /// The topic numbers of a child and its parent, if the plan has that child.
    fn child_and_parent(&self, child: u64) -> Option<(usize, usize)> {
        let topic = (self.topics.parents()..self.topics.len()).nth(usize::try_from(child).ok()?)?;
        Some((topic, self.topics.get(topic).parent?))
    }

    /// The parent and the child of a topic's link, if it is attached.
    fn link_of(&self, topic: usize) -> Option<(TopicIncarnation, TopicIncarnation)> {
        let state = self.newest_state()?;
        let link = &state.links[state.topics.get(&self.topics.get(topic).current?)?.parent?];
        Some((link.parent, link.child))
    }
}

const RETRY_US: u64 = 100_000;
