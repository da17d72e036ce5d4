//! Declares, finds and deletes exchanges.

use amq_protocol::protocol::exchange::{Declare, Delete};
use mortarmq_admin_api::{ExchangeRequest, ExchangeType};
use mortarmq_service::DefinedExchange;
use mortarmq_service::access::Action;

use super::Topology;
use super::arguments::{Arguments, invalid};
use super::declaration::Declaration;
use super::settings::is_queue_argument;
use crate::Exception;
use crate::channel::FoundExchange;
use crate::names::{DELAY_HEADER, Vhost, check_unreserved};

/// The definition of the exchange that a declare describes.
///
/// # Errors
/// Names the type or the first argument that is invalid, or unsupported and not `ignored`.
pub fn new_exchange(
    vhost: &Vhost,
    name: &str,
    kind: &str,
    auto_delete: bool,
    internal: bool,
    arguments: &Arguments,
    ignored: &[String],
) -> Result<ExchangeRequest, Exception> {
    let is_delayed = kind == "x-delayed-message";
    let kind = if is_delayed {
        arguments.text(DELAYED_TYPE)?.ok_or_else(|| invalid(DELAYED_TYPE, "a delayed exchange needs it"))?
    } else {
        kind
    };
    let Ok(kind) = kind.parse() else {
        let text = format!("exchange type {kind:?} is not supported; use direct, fanout, topic or headers");
        return Err(Exception::precondition_failed(text));
    };

    // Clients often give an exchange the arguments of its queue, which RabbitMQ ignores.
    arguments.refuse_unknown(|key| (is_delayed && key == DELAYED_TYPE) || is_queue_argument(key), ignored)?;
    let alternate = match arguments.text(ALTERNATE)? {
        Some("") => return Err(invalid(ALTERNATE, "the default exchange is not supported as an alternate")),
        alternate => alternate.map(|name| vhost.qualify(name)),
    };

    let delay_header = is_delayed.then(|| DELAY_HEADER.to_owned());
    Ok(ExchangeRequest { name: vhost.qualify(name), kind, alternate, internal, auto_delete, delay_header })
}

/// The exchanges that every vhost has without a declare.
pub const STANDARD_EXCHANGES: [(&str, ExchangeType); 5] = [
    ("amq.direct", ExchangeType::Direct),
    ("amq.fanout", ExchangeType::Fanout),
    ("amq.topic", ExchangeType::Topic),
    ("amq.headers", ExchangeType::Headers),
    ("amq.match", ExchangeType::Headers),
];

/// The type of one of the [`STANDARD_EXCHANGES`].
#[must_use]
pub fn standard_exchange_type(name: &str) -> Option<ExchangeType> {
    STANDARD_EXCHANGES.into_iter().find(|(standard, _)| *standard == name).map(|(_, kind)| kind)
}

impl Topology {
    pub(super) async fn declare_exchange(&self, declare: &Declare) -> Result<(), Exception> {
        let name = declare.exchange.as_str();
        if declare.passive {
            return self.existing_exchange(name).await.map(drop);
        }

        let wanted = new_exchange(
            &self.config.vhost,
            name,
            declare.kind.as_str(),
            declare.auto_delete,
            declare.internal,
            &Arguments::from(&declare.arguments),
            &self.config.ignored_arguments,
        )?;
        if let Some(current) = self.exchange(name).await? {
            return self.check_exchange(declare, &wanted, current);
        }

        check_unreserved(name)?;
        let attributes = declaration(name, &wanted, declare.durable).to_attributes();
        self.retry(|| self.queue.create_exchange(&self.caller, wanted.clone(), attributes.clone())).await?;
        Ok(())
    }

    pub(super) async fn delete_exchange(&self, delete: &Delete) -> Result<(), Exception> {
        let name = delete.exchange.as_str();
        check_not_default(name)?;
        check_unreserved(name)?;

        let stored = self.config.vhost.qualify(name);
        self.if_present(|| self.queue.delete_exchange(&self.caller, &stored, delete.if_unused)).await?;
        Ok(())
    }

    pub(super) async fn find_exchange(&self, name: &str) -> Result<FoundExchange, Exception> {
        self.caller.require_on_exchange(Action::Produce, &self.config.vhost.qualify(name))?;

        let exchange = self.existing_exchange(name).await?;
        if exchange.internal {
            let exchange = self.config.vhost.describe("exchange", name);
            return Err(Exception::access_refused(format_args!("cannot publish to internal {exchange}")));
        }

        Ok(FoundExchange { matches_headers: exchange.kind == ExchangeType::Headers })
    }

    pub(super) async fn existing_exchange(&self, name: &str) -> Result<ExchangeRequest, Exception> {
        let exchange = self.exchange(name).await?.ok_or_else(|| self.not_found("exchange", name))?;
        Ok(exchange.settings)
    }

    /// Looks up an exchange. A standard one is created on first use.
    async fn exchange(&self, name: &str) -> Result<Option<DefinedExchange>, Exception> {
        check_not_default(name)?;

        let stored = self.config.vhost.qualify(name);
        let look_up = || self.retry(|| self.queue.defined_exchange(&self.caller, &stored));

        match (look_up().await?, standard_exchange_type(name)) {
            (None, Some(kind)) => {
                self.retry(|| self.queue.create_standard_exchange(&self.caller, &stored, kind)).await?;
                Ok(look_up().await?)
            }
            (Some(found), Some(kind)) if found.settings.kind != kind => {
                Err(Exception::precondition_failed(format_args!(
                    "{} was created through another interface with the type {}, but must have the type {kind}; delete it there",
                    self.config.vhost.describe("exchange", name),
                    found.settings.kind
                )))
            }
            (found, _) => Ok(found),
        }
    }

    fn check_exchange(
        &self,
        declare: &Declare,
        wanted: &ExchangeRequest,
        current: DefinedExchange,
    ) -> Result<(), Exception> {
        let name = declare.exchange.as_str();

        // An exchange from another interface has no flag `durable`, and may have its alternate from an imported policy.
        let current = Declaration::stored_in(&current.attributes).unwrap_or_else(|| {
            let is_durable = declare.durable || standard_exchange_type(name).is_some();
            let alternate = current.settings.alternate.filter(|_| wanted.alternate.is_some());
            declaration(name, &ExchangeRequest { alternate, ..current.settings }, is_durable)
        });

        match declaration(name, wanted, declare.durable).find_difference(&current) {
            Some(difference) => Err(difference.into_exception(&self.config.vhost.describe("exchange", name))),
            None => Ok(()),
        }
    }
}

fn declaration(name: &str, exchange: &ExchangeRequest, is_durable: bool) -> Declaration {
    let delayed = if exchange.delay_header.is_some() { "delayed " } else { "" };

    Declaration::default()
        .with("name", name)
        .with("type", format!("{delayed}{}", exchange.kind))
        .with("durable", is_durable)
        .with("auto_delete", exchange.auto_delete)
        .with("internal", exchange.internal)
        .with(ALTERNATE, exchange.alternate.as_deref())
}

fn check_not_default(name: &str) -> Result<(), Exception> {
    if name.is_empty() {
        return Err(Exception::access_refused(
            "operation not permitted on the default exchange; it reaches every queue by its name",
        ));
    }
    Ok(())
}

const ALTERNATE: &str = "alternate-exchange";
const DELAYED_TYPE: &str = "x-delayed-type";
