//! The operations on exchanges. Clients declare their topology again and again, so a change that is already in effect is
//! answered from a read, and never reaches the log.
//!
//! # Source
//! The grants are in docs/reference/security.md.

mod bindings;
mod check;
mod route;
mod visible;

use std::collections::BTreeMap;

use mortarmq_admin_api::{self as api, ExchangePage, ExchangeRequest, ExchangeView};
use mortarmq_calls::refusal::{failure, unexpected_response};
use mortarmq_calls::{AdminOperation, CatalogChange, Failure, QueryResponse, exchange_view, queries};
use mortarmq_shard::Refusal;
use mortarmq_shard::command::ExchangeCommand;
use mortarmq_shard::exchange::{Exchange, ExchangeDefinition, ExchangeError, ExchangeSettings, ExchangeType};
use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;
use serde_json::json;

pub use self::check::{check_binding, check_exchange};
pub use self::route::RouteEntry;
pub use self::visible::VisibleExchanges;
use crate::access::Action;
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::queue::{Queue, no_majority};

/// The result of creating an exchange.
#[derive(Clone, Debug)]
pub struct CreatedExchange {
    /// The exchange.
    pub view: ExchangeView,
    /// Whether an equal one already existed.
    pub existed: bool,
}

/// An exchange as it was created.
#[derive(Clone, Debug)]
pub struct DefinedExchange {
    /// Its name, type and options.
    pub settings: ExchangeRequest,
    /// The attributes of the adapter that created it.
    pub attributes: BTreeMap<String, String>,
}

/// A page of a list.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The `next_page_token` of the previous page; empty for the first.
    pub token: String,
    /// The most items. It is limited to 1 to 1,000.
    pub size: usize,
}

impl Queue {
    /// Creates an exchange that the caller owns, with an adapter's attributes. If an equal one exists, any grant on it is enough.
    ///
    /// # Errors
    /// `EXCHANGE_EXISTS_MISMATCH` if it exists with another type or other options.
    pub async fn create_exchange(
        &self,
        caller: &Caller,
        request: ExchangeRequest,
        attributes: BTreeMap<String, String>,
    ) -> Result<(Position, CreatedExchange), Failure> {
        let owner = caller.rights.name().map(str::to_owned);
        let definition = ExchangeDefinition { owner, attributes, ..definition_of(request) };

        if caller.rights.may_see(&definition.name)
            && let (position, Some(view)) = self.find_exchange(&definition.name).await?
        {
            definition_of(view.definition()).settings.check_same(&definition.settings).map_err(refused)?;
            return Ok((position, CreatedExchange { view, existed: true }));
        }

        caller.require_on_exchange(Action::Create, &definition.name)?;
        if let Some(alternate) = &definition.settings.alternate {
            // An alternate takes messages out of the exchange, as a binding does.
            caller.require_on_exchange(Action::Consume, &definition.name)?;
            caller.require_on_exchange(Action::Produce, alternate)?;
        }

        let mut view = exchange_view(&definition);
        let (position, existed) = self.change_exchange(caller, ExchangeCommand::Create(definition)).await?;
        if existed {
            // Another caller was faster, and is the owner.
            view = self.describe_exchange(caller, &view.name).await?.1;
        }
        Ok((position, CreatedExchange { view, existed }))
    }

    /// Creates an exchange that a protocol takes for granted. It has no owner, and any grant on its name is enough.
    ///
    /// # Errors
    /// As [`Self::create_exchange`].
    pub async fn create_standard_exchange(
        &self,
        caller: &Caller,
        name: &str,
        kind: api::ExchangeType,
    ) -> Result<(Position, ()), Failure> {
        caller.require_visible_exchange(name)?;
        if let (position, Some(_)) = self.find_exchange(name).await? {
            return Ok((position, ()));
        }

        let definition = definition_of(ExchangeRequest { name: name.to_owned(), kind, ..ExchangeRequest::default() });
        let (position, _) = self.change_exchange(caller, ExchangeCommand::Create(definition)).await?;
        Ok((position, ()))
    }

    /// Describes an exchange. Any grant on it allows that.
    ///
    /// # Errors
    /// `UNKNOWN_EXCHANGE` if it does not exist.
    pub async fn describe_exchange(&self, caller: &Caller, name: &str) -> Result<(Position, ExchangeView), Failure> {
        caller.require_visible_exchange(name)?;

        let (position, view) = self.find_exchange(name).await?;
        Ok((position, view.ok_or_else(|| unknown_exchange(name))?))
    }

    /// Looks up an exchange's settings and its adapter's attributes, without its counters. Any grant on it allows that.
    ///
    /// # Errors
    /// If no leader can confirm that the result is current.
    pub async fn defined_exchange(&self, caller: &Caller, name: &str) -> Result<Option<DefinedExchange>, Failure> {
        caller.require_visible_exchange(name)?;

        let mut catalog = self.current_catalog().await?;
        // A sync skips the shards that are out of reach, and the exchanges that are moving.
        if catalog.exchanges.get(name).is_none()
            && self.backend.is_sharded()
            && self.find_exchange(name).await?.1.is_some()
        {
            catalog = self.current_catalog().await?;
        }

        Ok(catalog.exchanges.get(name).map(DefinedExchange::of))
    }

    /// Lists the exchanges on which the caller has a grant, by name.
    ///
    /// # Errors
    /// If no leader can confirm that the list is current.
    pub async fn list_exchanges(&self, caller: &Caller, page: Page) -> Result<(Position, ExchangePage), Failure> {
        let position = self.sync().await?;
        let (names, has_more) = {
            let catalog = self.catalog();
            let names = catalog.exchanges.after(&page.token).map(|exchange| &exchange.definition.name);
            page.cut(names.filter(|name| caller.rights.may_see(name)).cloned())
        };
        let Some(last) = names.last() else { return Ok((position, ExchangePage::default())) };

        let next_page_token = if has_more { last.clone() } else { String::new() };
        let (position, exchanges) = self.find_exchanges(names).await?;
        Ok((position, ExchangePage { exchanges, next_page_token }))
    }

    /// Deletes an exchange with the bindings from and to it. The caller must be its owner or an admin.
    ///
    /// # Errors
    /// `UNKNOWN_EXCHANGE` if it does not exist; with `if_unused`, `QUEUE_IN_USE` if a binding leads from it.
    pub async fn delete_exchange(
        &self,
        caller: &Caller,
        name: &str,
        if_unused: bool,
    ) -> Result<(Position, ()), Failure> {
        caller.require_visible_exchange(name)?;
        let owner = caller.rights.required_owner(name)?.map(str::to_owned);

        let command = ExchangeCommand::Delete { name: name.to_owned(), owner, if_unused };
        let (position, existed) = self.change_exchange(caller, command).await?;
        if existed { Ok((position, ())) } else { Err(unknown_exchange(name)) }
    }

    async fn find_exchange(&self, name: &str) -> Result<(Position, Option<ExchangeView>), Failure> {
        let (position, mut views) = self.find_exchanges(vec![name.to_owned()]).await?;
        Ok((position, views.pop()))
    }

    async fn find_exchanges(&self, names: Vec<String>) -> Result<(Position, Vec<ExchangeView>), Failure> {
        let reply = self.run_query(queries::Exchanges { names }).await;
        if reply.is_stale {
            return Err(no_majority());
        }

        Ok((reply.position, reply.result?))
    }

    /// Commits and audits a change. Returns whether its exchange or binding existed before.
    async fn change_exchange(&self, caller: &Caller, command: ExchangeCommand) -> Result<(Position, bool), Failure> {
        command.check().map_err(|refusal| failure(&refusal))?;

        let (operation, name, details) = match &command {
            ExchangeCommand::Create(definition) => {
                ("create exchange", &definition.name, json!(exchange_view(definition).definition()))
            }
            ExchangeCommand::Delete { name, .. } => ("delete exchange", name, json!({})),
            ExchangeCommand::Bind { source, binding, .. }
            | ExchangeCommand::Variant { source, binding, is_bound: true, .. } => {
                ("bind", source, json!(bindings::view(binding)))
            }
            ExchangeCommand::Unbind { source, binding, .. }
            | ExchangeCommand::Variant { source, binding, is_bound: false, .. } => {
                ("unbind", source, json!(bindings::view(binding)))
            }
        };
        let audit = Audit::new(&caller.rights, operation, name).with(&details);
        let removes = matches!(
            command,
            ExchangeCommand::Delete { .. }
                | ExchangeCommand::Unbind { .. }
                | ExchangeCommand::Variant { is_bound: false, .. }
        );

        let operation = AdminOperation::Catalog(CatalogChange::Exchange(Box::new(command)));
        let result = self.run_operation(operation, None).await.and_then(|(position, response)| match response {
            QueryResponse::ExchangeChanged { existed } => Ok((position, existed)),
            _ => Err(unexpected_response()),
        });

        audit.finish(&result, |(_, existed)| *existed == removes);
        result
    }
}

impl DefinedExchange {
    fn of(Exchange { definition, .. }: &Exchange) -> Self {
        Self { settings: exchange_view(definition).definition(), attributes: definition.attributes.clone() }
    }
}

impl Page {
    pub(crate) fn invalid_token() -> Failure {
        Failure::new(ErrorCode::MalformedPayload, "page_token must be the next_page_token of an earlier response")
    }

    pub(crate) fn limit(&self) -> usize {
        self.size.clamp(1, PAGE_SIZE_MAX)
    }

    /// Takes this page from the items that follow the token. Also returns whether more follow.
    fn cut<T>(&self, mut items: impl Iterator<Item = T>) -> (Vec<T>, bool) {
        let taken = items.by_ref().take(self.limit()).collect();
        (taken, items.next().is_some())
    }
}

fn definition_of(request: ExchangeRequest) -> ExchangeDefinition {
    let ExchangeRequest { name, kind, alternate, internal, auto_delete, delay_header } = request;
    let kind = match kind {
        api::ExchangeType::Direct => ExchangeType::Direct,
        api::ExchangeType::Fanout => ExchangeType::Fanout,
        api::ExchangeType::Topic => ExchangeType::Topic,
        api::ExchangeType::Headers => ExchangeType::Headers,
    };

    let settings = ExchangeSettings { kind, alternate, internal, auto_delete, delay_header };
    ExchangeDefinition { name, settings, ..ExchangeDefinition::default() }
}

fn unknown_exchange(name: &str) -> Failure {
    refused(ExchangeError::Unknown { name: name.to_owned() })
}

pub(crate) fn refused(error: ExchangeError) -> Failure {
    failure(&Refusal::Exchange(error))
}

const PAGE_SIZE_MAX: usize = 1000;
