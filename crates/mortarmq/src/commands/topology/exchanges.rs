//! The exchanges of a topology: their tables in the file, and how they are fetched and compared.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use mortarmq_admin_api::{Binding, ExchangeRequest, ExchangeType, HeaderMatch, MatchMode};
use mortarmq_server::{check_binding, check_exchange};
use mortarmq_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::model::Topology;
use super::plan::{Action, Change, Subject};
use crate::admin::Admin;
use crate::commands::balance;
use crate::commands::exchanges::{self, bindings};
use crate::commands::subscribe::DEAD_LETTERS;
use crate::errors::Failure;

/// One exchange, with the bindings that lead from it.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Exchange {
    #[serde(rename = "type")]
    pub(super) kind: ExchangeType,
    pub(super) alternate: Option<String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    internal: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    auto_delete: bool,
    pub(super) delay_header: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) bindings: BTreeSet<FileBinding>,
    /// Whether a broker's exchange has an owner, which the file cannot hold.
    #[serde(skip)]
    pub(super) has_owner: bool,
}

impl Exchange {
    pub(super) fn new(request: ExchangeRequest) -> Self {
        let ExchangeRequest { name: _, kind, alternate, internal, auto_delete, delay_header } = request;
        Self { kind, alternate, internal, auto_delete, delay_header, bindings: BTreeSet::new(), has_owner: false }
    }

    /// Finds what any broker would reject.
    pub(super) fn check(&self, name: &str) -> Result<(), String> {
        check_exchange(self.request(name)).map_err(|failure| failure.message)?;

        for FileBinding(binding) in &self.bindings {
            let invalid = |cause: &str| format!("binding to {:?}: {cause}", bindings::destination(binding).1);
            check_binding(name, binding.clone()).map_err(|failure| invalid(&failure.message))?;
            if binding.matching.is_some() && self.kind != ExchangeType::Headers {
                return Err(invalid("match needs an exchange of the type headers"));
            }
        }
        Ok(())
    }

    fn request(&self, name: &str) -> ExchangeRequest {
        ExchangeRequest {
            name: name.to_owned(),
            kind: self.kind,
            alternate: self.alternate.clone(),
            internal: self.internal,
            auto_delete: self.auto_delete,
            delay_header: self.delay_header.clone(),
        }
    }
}

/// A binding that is written as a [`BindingTable`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(try_from = "BindingTable", into = "BindingTable")]
pub(super) struct FileBinding(pub(super) Binding);

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct BindingTable {
    topic: Option<String>,
    exchange: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(rename = "match")]
    matching: Option<MatchTable>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct MatchTable {
    mode: MatchMode,
    /// The headers that may have any value, because TOML has no null.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    present: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, Option<String>>,
}

impl TryFrom<BindingTable> for FileBinding {
    type Error = String;

    fn try_from(BindingTable { topic, exchange, key, matching }: BindingTable) -> Result<Self, String> {
        let MatchTable { mode, present, mut headers } = matching.unwrap_or_default();
        for name in present {
            if headers.insert(name.clone(), None).is_some() {
                return Err(format!("{name:?} is in both headers and present"));
            }
        }

        let matching = Some(HeaderMatch { mode, headers }).filter(|matching| *matching != HeaderMatch::default());
        Ok(Self(Binding { topic, exchange, key, matching }))
    }
}

impl From<FileBinding> for BindingTable {
    fn from(FileBinding(Binding { topic, exchange, key, matching }): FileBinding) -> Self {
        let matching = matching.map(|HeaderMatch { mode, mut headers }| {
            let present = headers.extract_if(.., |_, value| value.is_none()).map(|(name, _)| name).collect();
            MatchTable { mode, present, headers }
        });
        Self { topic, exchange, key, matching }
    }
}

/// Adds a broker's exchanges to its topics. It leaves out the bindings whose destination was not fetched.
pub(super) fn fetch(admin: &Admin, mut found: Topology) -> Result<Topology, Failure> {
    // Unlike the list of exchanges, the balance needs no majority.
    if balance::fetch(admin, None)?.exchanges.is_empty() {
        return Ok(found);
    }

    let mut lists = Vec::new();
    for view in exchanges::fetch_all(admin)? {
        match bindings::fetch_all(admin, &view.name) {
            Err(failure) if failure.code() == Some(ErrorCode::UnknownExchange) => continue,
            list => lists.push((view.name.clone(), list?)),
        }
        let exchange = Exchange { has_owner: view.owner.is_some(), ..Exchange::new(view.definition()) };
        found.exchanges.insert(view.name, exchange);
    }

    for (name, list) in lists {
        let kept = list.into_iter().filter(|binding| found.has_destination(binding)).map(FileBinding).collect();
        found.exchanges.get_mut(&name).expect("inserted above").bindings = kept;
    }
    Ok(found)
}

/// The differences in exchanges and bindings.
pub(super) fn changes(wanted: &Topology, found: &Topology) -> Vec<Change> {
    let mut changes = Vec::new();
    for name in wanted.exchanges.keys().chain(found.exchanges.keys()).collect::<BTreeSet<_>>() {
        let new = wanted.exchanges.get(name);
        let old = found.exchanges.get(name);
        let mut add = |action, subject, detail| changes.push(Change { action, target: name.clone(), subject, detail });

        match (new.map(|new| new.request(name)), old.map(|old| old.request(name))) {
            (Some(new), None) => add(Action::Create, Subject::Exchange(new), String::new()),
            (None, Some(old)) => add(Action::Extra, Subject::Exchange(old), String::new()),
            (Some(new), Some(old)) if new != old => {
                let detail = format!("{}; an exchange cannot change", difference(&old, &new));
                add(Action::Conflict, Subject::Exchange(new), detail);
            }
            (Some(_), Some(_)) | (None, None) => {}
        }

        for entry in new.into_iter().chain(old).flat_map(|side| &side.bindings).collect::<BTreeSet<_>>() {
            let is_in = |side: Option<&Exchange>| side.is_some_and(|side| side.bindings.contains(entry));
            let subject = Subject::Binding(entry.0.clone());
            match conflict(&entry.0, [wanted, found]) {
                Some(cause) => add(Action::Conflict, subject, cause.to_owned()),
                None if !is_in(old) => add(Action::Create, subject, describe(&entry.0)),
                None if new.is_some() && !is_in(new) => add(Action::Extra, subject, describe(&entry.0)),
                None => {}
            }
        }
    }
    changes
}

fn difference(old: &ExchangeRequest, new: &ExchangeRequest) -> String {
    let old = json!(old);
    let new = json!(new);

    let keys = ["type", "alternate", "internal", "auto_delete", "delay_header"];
    let changed = keys.into_iter().filter(|key| old[key] != new[key]);
    changed.map(|key| format!("{key}: {} -> {}", old[key], new[key])).collect::<Vec<_>>().join(", ")
}

/// Tells a binding from others with the same ends.
fn describe(binding: &Binding) -> String {
    let parts = [
        binding.exchange.is_some().then(|| "to an exchange".to_owned()),
        (!binding.key.is_empty()).then(|| format!("key: {}", binding.key)),
        binding.matching.as_ref().map(|matching| format!("match: {}", bindings::describe_match(matching))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// The reason that a binding cannot exist once the file is applied. The file comes first in `layers`.
fn conflict(binding: &Binding, layers: [&Topology; 2]) -> Option<&'static str> {
    if !layers.iter().any(|layer| layer.has_destination(binding)) {
        return Some("its destination does not exist");
    }

    let topic = binding.topic.as_deref()?;
    let tables = |name: &str| layers.map(|layer| layer.topics.get(name)).into_iter().flatten();
    let schema_source = tables(topic).find_map(|table| table.parent.as_deref()).unwrap_or(topic);
    let is_unbindable = topic.starts_with(DEAD_LETTERS)
        || tables(topic).any(|table| table.delay_ms() > 0)
        || tables(schema_source).any(|table| table.schema.is_some());
    is_unbindable.then_some("a bound topic cannot have a schema, or be a delay child or a dead-letter topic")
}
