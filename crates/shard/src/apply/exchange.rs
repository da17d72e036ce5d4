//! `Exchange`: creates or deletes an exchange, or adds or removes a binding.

use crate::command::ExchangeCommand;
use crate::exchange::{Binding, Destination, Exchange, ExchangeDefinition, ExchangeError, ExchangeId, VARIANTS_MAX};
use crate::outcome::{Outcome, Refusal};
use crate::placement::PlacementError;
use crate::rule::Rule;
use crate::state::State;

pub(super) fn apply(state: &mut State, command: ExchangeCommand) -> Result<Outcome, Refusal> {
    command.check()?;

    match command {
        ExchangeCommand::Create(definition) => create(state, definition),
        ExchangeCommand::Delete { name, owner, if_unused } => {
            let Some(exchange) = state.catalog.exchanges.get(&name) else {
                return Ok(Outcome::Exchange { existed: false });
            };
            check_owner(state, &Destination::Exchange(name.clone()), owner.as_deref())?;
            if if_unused && exchange.binding_count() > 0 {
                return Err(ExchangeError::InUse.into());
            }

            state.delete_exchanges(vec![name.into()]);
            Ok(Outcome::Exchange { existed: true })
        }
        ExchangeCommand::Bind { source, binding, owner } => {
            let existed = state.catalog.exchanges.find(&source)?.has_binding(&binding);
            check_owner(state, &binding.destination, owner.as_deref())?;

            if !existed {
                bind(state, &source, binding)?;
            }
            Ok(Outcome::Exchange { existed })
        }
        ExchangeCommand::Unbind { source, binding, owner } => {
            let existed = state.catalog.exchanges.find(&source)?.has_binding(&binding);
            check_owner(state, &binding.destination, owner.as_deref())?;

            if existed {
                state.unbind(&source, &binding);
            }
            Ok(Outcome::Exchange { existed })
        }
        ExchangeCommand::Variant { source, binding, owner, variant, is_bound } => {
            let exchange = state.catalog.exchanges.find(&source)?;
            let existed = exchange.has_binding(&binding);
            let mut variants = exchange.variants(&binding).to_vec();
            check_owner(state, &binding.destination, owner.as_deref())?;

            variants.retain(|other| *other != variant);
            if is_bound {
                if variants.len() == VARIANTS_MAX {
                    let what = "bindings that differ only in their arguments";
                    return Err(Refusal::CatalogQuota { what, limit: VARIANTS_MAX });
                }
                if !existed {
                    bind(state, &source, binding.clone())?;
                }
                variants.push(variant);
            }

            if !variants.is_empty() {
                state.exchanges_mut().set_variants(&source, &binding, variants);
            } else if existed {
                state.unbind(&source, &binding);
            }
            Ok(Outcome::Exchange { existed })
        }
    }
}

/// From apply version 4 on, a subscriber cannot make the publishes of others slow, or make them fail.
fn bind(state: &mut State, source: &str, binding: Binding) -> Result<(), Refusal> {
    state.bind(source, binding.clone())?;

    if state.has(Rule::BindingCostIsLimited)
        && let Err(error) = state.catalog.exchanges.check_cost(source)
    {
        // Unlike an unbind, this deletes no exchange.
        state.exchanges_mut().unbind(source, &binding, &mut Vec::new());
        return Err(error.into());
    }
    Ok(())
}

fn create(state: &mut State, definition: ExchangeDefinition) -> Result<Outcome, Refusal> {
    if let Some(existing) = state.catalog.exchanges.get(&definition.name) {
        existing.definition.settings.check_same(&definition.settings)?;
        return Ok(Outcome::Exchange { existed: true });
    }

    state.check_not_moving(|image| image.catalog.exchanges.get(&definition.name).is_some())?;
    if state.is_sharded() && (!state.placement.is_in_use() || state.placement.exchange(&definition.name).is_some()) {
        return Err(PlacementError::NoPermit.into());
    }

    let name = definition.name.clone();
    state.add_exchange(Exchange::new(ExchangeId(state.commit_index), state.wall, definition.into()))?;

    // It can join two exchanges, as the alternate of one that has the other as its own.
    if state.has(Rule::BindingCostIsLimited)
        && let Err(error) = state.catalog.exchanges.check_cost(&name)
    {
        state.exchanges_mut().take(&name);
        return Err(error.into());
    }
    Ok(Outcome::Exchange { existed: false })
}

/// Rejects a topic or exchange that exists with another owner. The proposer has checked this too, but the name may have been
/// reused since.
fn check_owner(state: &State, object: &Destination, owner: Option<&str>) -> Result<(), Refusal> {
    if owner.is_none() {
        return Ok(());
    }

    let catalog = &state.catalog;
    match object {
        Destination::Topic(name) if catalog.topic(name).is_some() && catalog.owner(name) != owner => {
            Err(Refusal::NotOwner)
        }
        Destination::Exchange(name)
            if catalog.exchanges.get(name).is_some_and(|found| found.definition.owner.as_deref() != owner) =>
        {
            Err(ExchangeError::NotOwner.into())
        }
        Destination::Topic(_) | Destination::Exchange(_) => Ok(()),
    }
}
