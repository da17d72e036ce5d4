//! RabbitMQ's definitions file, as `rabbitmqctl` and the management plugin export it.

use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

/// Arguments, or the keys of a policy.
pub(super) type Table = Map<String, Value>;

/// The sections of the file. An export of one vhost has only some, and its objects name no vhost.
#[derive(Default, Deserialize)]
#[serde(default, expecting = "an object with queues, exchanges and bindings")]
pub(super) struct Definitions {
    pub(super) vhosts: Vec<Vhost>,
    pub(super) queues: Vec<Object>,
    pub(super) exchanges: Vec<Object>,
    pub(super) bindings: Vec<Binding>,
    pub(super) policies: Vec<Policy>,
    pub(super) parameters: Vec<Parameter>,
    pub(super) global_parameters: Vec<Parameter>,
    pub(super) users: Vec<User>,
    pub(super) permissions: Vec<Permission>,
    pub(super) topic_permissions: Vec<TopicPermission>,
    pub(super) original_vhost_name: Option<String>,
    /// Versions, descriptions, and sections that this program does not know.
    #[serde(flatten)]
    pub(super) others: Table,
}

impl Definitions {
    /// Parses a file, and rejects JSON that is about something else.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let file: Self = serde_json::from_str(text).map_err(|error| {
            let kind =
                if error.is_data() { invalid_policy(text).unwrap_or_default() } else { "invalid JSON: ".to_owned() };
            format!("{kind}{error}")
        })?;

        let counts =
            [file.vhosts.len(), file.queues.len(), file.exchanges.len(), file.bindings.len(), file.users.len()];
        if counts == [0; 5] && file.policies.is_empty() && !file.others.contains_key("rabbit_version") {
            return Err("it has no queues, exchanges or other definitions of RabbitMQ".to_owned());
        }
        Ok(file)
    }
}

/// Names the first policy that cannot be read, with the key at fault. An export is one line, so a column helps nobody.
fn invalid_policy(text: &str) -> Option<String> {
    let file: Value = serde_json::from_str(text).ok()?;
    let policy = file["policies"].as_array()?.iter().find(|policy| Policy::deserialize(*policy).is_err())?;

    let is_invalid = |(key, value): &(&String, &Value)| {
        let mut trial = json!({"pattern": "", "definition": {}});
        trial[key.as_str()] = (*value).clone();
        Policy::deserialize(trial).is_err()
    };
    let key = policy.as_object()?.iter().find(is_invalid).map(|(key, _)| format!(", key {key:?}"));
    Some(format!("policy {}{}: ", policy["name"], key.unwrap_or_default()))
}

#[derive(Deserialize)]
pub(super) struct Vhost {
    pub(super) name: String,
    default_queue_type: Option<String>,
    #[serde(default)]
    metadata: Value,
}

impl Vhost {
    pub(super) fn default_queue_type(&self) -> Option<&str> {
        let kind = self.metadata["default_queue_type"].as_str().or(self.default_queue_type.as_deref());
        kind.filter(|kind| *kind != UNDEFINED)
    }
}

/// A queue or an exchange.
#[derive(Default, Deserialize)]
pub(super) struct Object {
    pub(super) vhost: Option<String>,
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    #[serde(default)]
    pub(super) auto_delete: bool,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Table,
}

#[derive(Deserialize)]
pub(super) struct Binding {
    pub(super) vhost: Option<String>,
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: DestinationType,
    #[serde(default)]
    pub(super) routing_key: String,
    #[serde(default, deserialize_with = "table")]
    pub(super) arguments: Table,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DestinationType {
    Queue,
    Exchange,
}

/// A policy, or the value of an operator policy.
#[derive(Clone, Deserialize)]
pub(super) struct Policy {
    pub(super) vhost: Option<String>,
    #[serde(default)]
    pub(super) name: String,
    pub(super) pattern: String,
    #[serde(default, rename = "apply-to", alias = "apply_to")]
    pub(super) apply_to: ApplyTo,
    #[serde(default)]
    pub(super) priority: i64,
    #[serde(deserialize_with = "table")]
    pub(super) definition: Table,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ApplyTo {
    #[default]
    All,
    Exchanges,
    Queues,
    ClassicQueues,
    QuorumQueues,
    Streams,
}

/// An operator policy, a shovel, a federation upstream, or another plugin's configuration.
#[derive(Deserialize)]
pub(super) struct Parameter {
    pub(super) vhost: Option<String>,
    #[serde(default)]
    pub(super) component: String,
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: Value,
}

#[derive(Deserialize)]
pub(super) struct User {
    pub(super) name: String,
    #[serde(default, deserialize_with = "table")]
    pub(super) limits: Table,
    /// A list, or in older exports one text with commas.
    #[serde(default)]
    pub(super) tags: Value,
}

/// Three regular expressions for the names that a user may use in a vhost.
#[derive(Deserialize)]
pub(super) struct Permission {
    pub(super) user: String,
    pub(super) vhost: String,
    pub(super) configure: String,
    pub(super) write: String,
    pub(super) read: String,
}

#[derive(Deserialize)]
pub(super) struct TopicPermission {
    pub(super) user: String,
    pub(super) exchange: String,
}

/// RabbitMQ may write a table as a list of pairs, above all an empty one.
fn table<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Table, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected an object")]
    enum Form {
        Object(Table),
        Pairs(Option<Vec<(String, Value)>>),
    }

    Ok(match Form::deserialize(deserializer)? {
        Form::Object(table) => table,
        Form::Pairs(pairs) => pairs.into_iter().flatten().collect(),
    })
}

/// RabbitMQ writes this text for a missing value.
pub(super) const UNDEFINED: &str = "undefined";
