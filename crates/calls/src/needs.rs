//! The topics and exchanges that decide the shard of a call or request. The origin routes by them, and the leader checks them.

use mortarmq_shard::exchange::Destination;
use mortarmq_shard::family::Key;
use mortarmq_shard::{ExchangeCommand, Profile, PublishRun, Route, Setting};
use mortarmq_types::{ShardId, TopicIncarnation};

use crate::admin::table::Target;
use crate::{Call, CatalogChange, MemberAction, Query, QueueOperation, Request, Settings};

/// The shards that a call concerns.
#[derive(Debug)]
pub enum Scope {
    /// The cluster's own state, which shard 0 holds: its nodes, users and defaults.
    Cluster,
    /// Every shard.
    Everywhere,
    /// One shard.
    One(Needs),
}

/// The topics and exchanges that a request names, which must all be in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The topic that the request creates, unless the topic exists.
    pub new_topic: Option<String>,
    /// The topics and exchanges that the request uses. If none exists, shard 0 reports that.
    pub keys: Vec<Key>,
    /// The topics and exchanges that the request's settings name. They need not exist.
    pub related: Vec<Key>,
    /// The shard, if no key decides it.
    pub shard: Option<ShardId>,
    /// Whether the new topic is likely to be bound to an exchange next.
    pub is_routed: bool,
    /// The exchange that the request declares or adds a binding to.
    pub prepared_exchange: Option<String>,
}

impl Scope {
    #[must_use]
    pub fn of(call: &Call) -> Self {
        match call {
            Call::Publish(run) => Self::One(Needs::default().with_run(run)),
            Call::Receive(receive) => Self::One(Needs::id(receive.group.topic)),
            Call::Settle { group, .. } => Self::One(Needs::id(group.topic)),
            Call::Transaction { group, run, .. } => Self::One(Needs::id(group.topic).with_run(run)),
            Call::Query(query) => Self::of_target(query.target()),
            Call::Admin(operation) => Self::of_target(operation.target()),
            Call::Sync | Call::SyncTopic(_) => Self::Everywhere,
        }
    }

    fn of_target(target: Target<'_>) -> Self {
        match target {
            Target::Topic(name) => Self::One(Needs::name(name)),
            Target::TopicSettings(name, settings) => Self::One(Needs::name(name).with_settings(settings)),
            Target::Catalog(change) => Needs::of_change(change).map_or(Self::Cluster, Self::One),
            Target::Shard(shard) => Self::One(Needs { shard: Some(shard), ..Needs::default() }),
            Target::Cluster => Self::Cluster,
            Target::AllShards => Self::Everywhere,
        }
    }
}

impl Needs {
    /// The needs of a stream's request, apart from the topic of its subscription.
    #[must_use]
    pub fn of_request(request: &Request) -> Self {
        match request {
            Request::Declare { name, options, .. } | Request::DeclareOwned { name, options, .. } => {
                Self::creation(name).with_settings(&serde_json::from_str(options).unwrap_or_default())
            }
            Request::DeclareExisting { name, .. } | Request::Delete { name } | Request::DeleteOwned { name, .. } => {
                Self::name(name)
            }
            Request::Member(request) if matches!(request.action, MemberAction::Lock(_)) => {
                Self { is_routed: true, ..Self::creation(&request.topic) }
            }
            Request::Member(request) => Self::name(&request.topic),
            Request::Subscribe(subscribe) => Self::id(subscribe.topic),
            Request::Resume(resume) => Self::id(resume.topic),
            Request::Publish(run) | Request::Transaction { run, .. } => Self::default().with_run(run),
            Request::Commit { settles, run } => {
                let keys = settles.iter().map(|settle| Key::Id(settle.group.topic)).collect();
                run.iter().fold(Self { keys, ..Self::default() }, Self::with_run)
            }
            Request::Ping
            | Request::Refused(_)
            | Request::Metadata { .. }
            | Request::Absent(_)
            | Request::Credit { .. }
            | Request::Pull { .. }
            | Request::Settle { .. }
            | Request::SettleGroup { .. }
            | Request::ConfirmNotice { .. }
            | Request::Heartbeat { .. } => Self::default(),
        }
    }

    /// The names that a query about several shards looks up. Each shard receives only its own names.
    #[must_use]
    pub fn of_lookup(query: &Query) -> Self {
        let keys = match query {
            Query::Metadata { names } => names.iter().cloned().map(Key::Name).collect(),
            Query::Exchanges { names } => names.iter().cloned().map(Key::Exchange).collect(),
            _ => Vec::new(),
        };
        Self { keys, ..Self::default() }
    }

    #[must_use]
    pub fn id(topic: TopicIncarnation) -> Self {
        Self::default().with(Some(Key::Id(topic)))
    }

    fn of_change(change: &CatalogChange) -> Option<Self> {
        Some(match change {
            CatalogChange::CreateTopic { name, settings, link, profile, is_routed, .. } => {
                let parent = link.iter().map(|link| Key::Id(link.parent)).collect();
                let needs = Self { keys: parent, is_routed: *is_routed, ..Self::creation(name) };
                needs.with_settings(settings).with_profile(profile.as_deref())
            }
            CatalogChange::ChangeTopic { topic, settings, profile, .. } => {
                Self::id(*topic).with_settings(settings).with_profile(profile.as_deref())
            }
            CatalogChange::Queue { operation: QueueOperation::Status(name), .. } => Self::name(name),
            CatalogChange::Queue {
                operation: QueueOperation::Purge(topic) | QueueOperation::Delete(topic, _), ..
            }
            | CatalogChange::DeleteTopic { topic, .. }
            | CatalogChange::SetOwner { topic, .. }
            | CatalogChange::CreateGroup { topic, .. }
            | CatalogChange::Schedule { topic, .. }
            | CatalogChange::Detach { parent: topic, .. } => Self::id(*topic),
            CatalogChange::EndMoveTask(end) => Self::id(end.topic),
            CatalogChange::StartMoveTask(start) => Self::id(start.topic).with(start.destination.clone().map(Key::Name)),
            CatalogChange::Attach { child, link } => Self::id(link.parent).with(Some(Key::Id(*child))),
            CatalogChange::Exchange(command) => Self::of_exchange(command),
            CatalogChange::User(_) => return None,
        })
    }

    fn of_exchange(command: &ExchangeCommand) -> Self {
        match command {
            ExchangeCommand::Create(definition) => Self::preparing(&definition.name),
            ExchangeCommand::Delete { name, .. }
            | ExchangeCommand::Unbind { source: name, .. }
            | ExchangeCommand::Variant { source: name, is_bound: false, .. } => Self::exchange(name),
            ExchangeCommand::Bind { source, binding, .. }
            | ExchangeCommand::Variant { source, binding, is_bound: true, .. } => {
                Self::preparing(source).with(Some(match &binding.destination {
                    Destination::Topic(name) => Key::Name(name.clone()),
                    Destination::Exchange(name) => Key::Exchange(name.clone()),
                }))
            }
        }
    }

    fn name(topic: &str) -> Self {
        Self::default().with(Some(Key::Name(topic.to_owned())))
    }

    fn exchange(name: &str) -> Self {
        Self::default().with(Some(Key::Exchange(name.to_owned())))
    }

    fn preparing(exchange: &str) -> Self {
        Self { prepared_exchange: Some(exchange.to_owned()), ..Self::exchange(exchange) }
    }

    fn creation(topic: &str) -> Self {
        Self { new_topic: Some(topic.to_owned()), ..Self::default() }
    }

    #[must_use]
    pub fn with(mut self, key: Option<Key>) -> Self {
        self.keys.extend(key);
        self
    }

    fn with_run(mut self, run: &PublishRun) -> Self {
        if !run.is_routes() {
            return self.with(Some(Key::Id(run.topic)));
        }

        for route in run.routes() {
            self.keys.extend(entries_of(&route));
        }
        self.keys.dedup();
        self
    }

    fn with_profile(mut self, profile: Option<&Profile>) -> Self {
        self.related.extend(profile.and_then(|profile| profile.dead_letter_topic.clone()).map(Key::Name));
        self
    }

    fn with_settings(mut self, settings: &Settings) -> Self {
        let exchange = settings.get(Setting::DeadLetterExchange.key()).and_then(|value| value.as_str());
        let routing_key = settings.get(Setting::DeadLetterRoutingKey.key()).and_then(|value| value.as_str());

        self.related.extend(Key::of_forward(exchange, routing_key));
        self
    }
}

/// The exchange at which a route enters, or else the topics that it names.
#[must_use]
pub fn entries_of(route: &Route) -> Vec<Key> {
    match route.exchange() {
        "" => route.keys().map(|key| Key::Name(String::from_utf8_lossy(key).into_owned())).collect(),
        name => vec![Key::Exchange(name.to_owned())],
    }
}
