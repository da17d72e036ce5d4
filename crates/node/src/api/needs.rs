//! Which shard a call or request belongs to. The origin routes by this, and the leader checks it.

use mortarmq_calls::{AdminOperation, Call, CatalogChange, MemberAction, Query, QueueOperation, Request, Settings};
use mortarmq_shard::exchange::Destination;
use mortarmq_shard::placement::key_of;
use mortarmq_shard::{ExchangeCommand, Profile, PublishRun, Setting, State};
use mortarmq_types::{ShardId, TopicIncarnation};

/// The shards that a call concerns.
#[derive(Debug)]
pub(crate) enum Scope {
    /// The cluster's own state, which shard 0 holds: its nodes, users, defaults and exchanges.
    Cluster,
    /// Every shard.
    Everywhere,
    /// One shard.
    One(Needs),
}

/// The things that a request names, which must all be in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The topic that it creates, unless that exists.
    pub(crate) new_topic: Option<String>,
    /// The topics that it uses. If the first does not exist, shard 0 says so.
    pub(crate) topics: Vec<TopicKey>,
    /// The shard, if something else fixes it. Routes and exchanges need shard 0.
    pub(crate) shard: Option<ShardId>,
}

/// The way in which a request names a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TopicKey {
    Id(TopicIncarnation),
    Name(String),
}

impl Scope {
    pub(crate) fn of(call: &Call) -> Self {
        match call {
            Call::Publish(run) => Self::One(Needs::default().with_run(run)),
            Call::Receive(receive) => Self::One(Needs::id(receive.group.topic)),
            Call::Settle { group, .. } => Self::One(Needs::id(group.topic)),
            Call::Transaction { group, run, .. } => Self::One(Needs::id(group.topic).with_run(run)),
            Call::Query(query) => Self::of_query(query),
            Call::Admin(operation) => Self::of_operation(operation),
            Call::Sync | Call::SyncTopic(_) => Self::Everywhere,
        }
    }

    fn of_query(query: &Query) -> Self {
        match query {
            _ if let Some(name) = query.topic() => Self::One(Needs::name(name)),
            Query::Exchanges { .. } | Query::Defaults | Query::Leader | Query::Nodes | Query::Overview { .. } => {
                Self::Cluster
            }
            _ => Self::Everywhere,
        }
    }

    fn of_operation(operation: &AdminOperation) -> Self {
        match operation {
            AdminOperation::ChangeTopic { topic, settings } => Self::One(Needs::name(topic).with_settings(settings)),
            AdminOperation::Catalog(change) => Needs::of_change(change).map_or(Self::Cluster, Self::One),
            AdminOperation::TransferShard { shard, .. } => Self::One(Needs { shard: Some(*shard), ..Needs::default() }),
            _ => operation.topic().map_or(Self::Cluster, |name| Self::One(Needs::name(name))),
        }
    }
}

impl Needs {
    /// What a stream's request names, apart from its subscription.
    pub(crate) fn of_request(request: &Request) -> Self {
        match request {
            Request::Declare { name, options, .. } | Request::DeclareOwned { name, options, .. } => {
                Self::creation(name).with_settings(&serde_json::from_str(options).unwrap_or_default())
            }
            Request::Delete { name } | Request::DeleteOwned { name, .. } => Self::name(name),
            Request::Member(request) if matches!(request.action, MemberAction::Lock(_)) => {
                Self::creation(&request.topic).routed_if(true)
            }
            Request::Member(request) => Self::name(&request.topic),
            Request::Subscribe(subscribe) => Self::id(subscribe.topic),
            Request::Publish(run) | Request::Transaction { run, .. } => Self::default().with_run(run),
            Request::Commit { settles, run } => {
                let topics = settles.iter().map(|settle| TopicKey::Id(settle.group.topic)).collect();
                Self { topics, ..Self::default() }.routed_if(run.is_some())
            }
            Request::Ping
            | Request::Refused(_)
            | Request::Metadata { .. }
            | Request::Resume(_)
            | Request::Credit { .. }
            | Request::Pull { .. }
            | Request::Settle { .. }
            | Request::SettleGroup { .. }
            | Request::ConfirmNotice { .. }
            | Request::Heartbeat { .. } => Self::default(),
        }
    }

    /// Whether a shard with this state must send the request elsewhere, because it cannot tell that the topic is absent.
    pub(crate) fn is_misplaced(&self, state: &State) -> bool {
        match &self.new_topic {
            Some(name) => !holds_name(state, name),
            None => self.topics.first().is_some_and(|key| key.is_misplaced(state)),
        }
    }

    fn of_change(change: &CatalogChange) -> Option<Self> {
        Some(match change {
            CatalogChange::CreateTopic { name, settings, link, profile, is_routed, .. } => {
                let parent = link.iter().map(|link| TopicKey::Id(link.parent)).collect();
                let needs = Self { topics: parent, ..Self::creation(name) };
                needs.with_settings(settings).with_profile(profile.as_deref()).routed_if(*is_routed)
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
            CatalogChange::EndMove(end) => Self::id(end.topic),
            CatalogChange::StartMove(start) => Self::id(start.topic).with_name(start.destination.as_deref()),
            CatalogChange::Attach { child, link } => {
                Self { topics: vec![TopicKey::Id(link.parent), TopicKey::Id(*child)], ..Self::default() }
            }
            CatalogChange::Exchange(command) => match &**command {
                ExchangeCommand::Bind { binding, .. } if let Destination::Topic(name) = &binding.destination => {
                    Self::name(name).routed_if(true)
                }
                _ => return None,
            },
            CatalogChange::User(_) => return None,
        })
    }

    fn id(topic: TopicIncarnation) -> Self {
        Self { topics: vec![TopicKey::Id(topic)], ..Self::default() }
    }

    fn name(topic: &str) -> Self {
        Self::default().with_name(Some(topic))
    }

    fn creation(topic: &str) -> Self {
        Self { new_topic: Some(topic.to_owned()), ..Self::default() }
    }

    fn with_name(mut self, topic: Option<&str>) -> Self {
        self.topics.extend(topic.map(|name| TopicKey::Name(name.to_owned())));
        self
    }

    fn with_run(mut self, run: &PublishRun) -> Self {
        self.topics.extend((!run.is_routes()).then_some(TopicKey::Id(run.topic)));
        self.routed_if(run.is_routes())
    }

    fn with_profile(self, profile: Option<&Profile>) -> Self {
        self.with_name(profile.and_then(|profile| profile.dead_letter_topic.as_deref()))
    }

    fn with_settings(self, settings: &Settings) -> Self {
        let text = |setting: Setting| settings.get(setting.key())?.as_str();
        let exchange = text(Setting::DeadLetterExchange);

        // The default exchange takes the key for the name of a topic.
        let target = text(Setting::DeadLetterRoutingKey).filter(|_| exchange == Some(""));
        self.with_name(target).routed_if(exchange.is_some())
    }

    fn routed_if(self, is_routed: bool) -> Self {
        Self { shard: self.shard.or(is_routed.then_some(ShardId::ZERO)), ..self }
    }
}

impl TopicKey {
    /// Whether the topic may be in another shard. Only shard 0 has the table, and so knows which topics do not exist.
    pub(crate) fn is_misplaced(&self, state: &State) -> bool {
        let (is_held, placed) = match self {
            Self::Id(id) => (state.topics.contains_key(id), state.placement.shard_of(*id)),
            Self::Name(name) => (holds_name(state, name), state.placement.topic(name).map(|row| row.shard)),
        };
        !is_held && (!state.placement.is_in_use() || placed.is_some_and(|shard| shard != ShardId::ZERO))
    }
}

/// Whether no other shard can have a topic with this name.
fn holds_name(state: &State, name: &str) -> bool {
    state.names.contains_key(&key_of(name)) || state.mandate.permit(name).is_some()
}
