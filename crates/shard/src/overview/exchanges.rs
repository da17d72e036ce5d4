//! The changes of exchanges. They list single bindings, because an exchange can have hundreds of thousands.

use std::sync::Arc;

use imbl::OrdMap;
use mortarmq_types::{CommitIndex, WallTime};
use serde::{Deserialize, Serialize};

use super::changed_entries;
use crate::exchange::{Binding, Exchange, ExchangeDefinition, ExchangeId, Exchanges};
use crate::family::Entity;

/// An exchange that is new, or whose bindings have changed.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct ExchangeChange {
    id: CommitIndex,
    created_at: WallTime,
    definition: Arc<ExchangeDefinition>,
    bindings: Vec<(Arc<Binding>, Option<Entity>)>,
}

pub(super) fn changes(old: &Exchanges, new: &Exchanges) -> Vec<(String, Option<ExchangeChange>)> {
    let change = |exchange: Arc<Exchange>| {
        let earlier = old.get(&exchange.definition.name).filter(|earlier| earlier.id == exchange.id);
        let bindings = earlier.map_or_else(OrdMap::new, |earlier| earlier.bindings.clone());

        ExchangeChange {
            id: exchange.id.0,
            created_at: exchange.created_at,
            definition: Arc::clone(&exchange.definition),
            bindings: changed_entries(&bindings, &exchange.bindings),
        }
    };

    let changed = changed_entries(&old.by_name, &new.by_name);
    changed.into_iter().map(|(name, exchange)| (name.to_string(), exchange.map(change))).collect()
}

pub(super) fn apply(exchanges: &mut Exchanges, changes: Vec<(String, Option<ExchangeChange>)>) {
    for (name, change) in changes {
        let Some(ExchangeChange { id, created_at, definition, bindings }) = change else {
            exchanges.take(&name);
            continue;
        };

        let id = ExchangeId(id);
        if exchanges.get(&name).is_none_or(|known| known.id != id) {
            exchanges.take(&name);
            exchanges.insert(Exchange::new(id, created_at, definition));
        }

        for (binding, target) in bindings {
            if exchanges.get(&name).is_some_and(|exchange| exchange.has_binding(&binding)) {
                exchanges.unbind(&name, &binding, &mut Vec::new());
            }
            if let Some(target) = target {
                exchanges.bind(&name, Arc::unwrap_or_clone(binding), target);
            }
        }
    }
}
