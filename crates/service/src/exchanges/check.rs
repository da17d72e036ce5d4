//! The checks that need no broker, for tools that validate a whole topology before they apply any of it.

use mortarmq_admin_api::{Binding, ExchangeRequest};
use mortarmq_calls::Failure;
use mortarmq_calls::refusal::failure;
use mortarmq_shard::command::ExchangeCommand;

use super::{bindings, definition_of};

/// Checks the names and sizes in an exchange's definition.
///
/// # Errors
/// The failure that creating it would return.
pub fn check_exchange(request: ExchangeRequest) -> Result<(), Failure> {
    ExchangeCommand::Create(definition_of(request)).check().map_err(|refusal| failure(&refusal))
}

/// Checks the names and sizes in a binding.
///
/// # Errors
/// The failure that adding it would return.
pub fn check_binding(source: &str, binding: Binding) -> Result<(), Failure> {
    let command = ExchangeCommand::Bind { source: source.to_owned(), binding: bindings::parse(binding)?, owner: None };
    command.check().map_err(|refusal| failure(&refusal))
}
