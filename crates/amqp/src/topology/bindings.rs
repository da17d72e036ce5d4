//! Adds and removes bindings.

use amq_protocol::types::FieldTable;
use mortarmq_admin_api::{Binding, ExchangeType, HeaderMatch};

use super::Topology;
use super::arguments::{Arguments, invalid};
use crate::Exception;
use crate::message::json_text;

/// Where a binding leads, by the client's name for it.
#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Queue(&'a str),
    Exchange(&'a str),
}

/// The condition of a binding from a headers exchange.
///
/// # Errors
/// If `x-match` is invalid, or a value has no text to match.
pub fn header_match(arguments: &Arguments) -> Result<HeaderMatch, Exception> {
    let given = arguments.text(MATCH)?.unwrap_or("all");
    let with_x = given.strip_suffix("-with-x");
    let Ok(mode) = with_x.unwrap_or(given).parse() else {
        return Err(invalid(MATCH, format_args!("expected all, any, all-with-x or any-with-x, got {given:?}")));
    };

    let pairs = arguments.0.iter().filter(|(key, _)| *key != MATCH && (with_x.is_some() || !key.starts_with("x-")));
    let headers = pairs.map(|(key, value)| match json_text(value) {
        _ if ["x-death", "x-first-death-", "x-last-death-"].iter().any(|added| key.starts_with(added)) => {
            Err(invalid(key, "matching on the headers that dead-lettering adds is not supported; use a routing key"))
        }
        None if !value.is_null() => Err(invalid(key, "matching on arrays, tables or binary values is not supported")),
        text => Ok((key.clone(), text)),
    });
    Ok(HeaderMatch { mode, headers: headers.collect::<Result<_, _>>()? })
}

impl Topology {
    pub(super) async fn bind(
        &self,
        source: &str,
        destination: Destination<'_>,
        key: &str,
        arguments: &FieldTable,
    ) -> Result<(), Exception> {
        let binding = self.binding(source, destination, key, arguments).await?;
        self.check_destination(destination).await?;

        let (source, arguments) = (self.config.vhost.qualify(source), as_text(arguments));
        self.retry(|| self.queue.bind(&self.caller, &source, binding.clone(), Some(&arguments))).await?;
        Ok(())
    }

    pub(super) async fn unbind(
        &self,
        source: &str,
        destination: Destination<'_>,
        key: &str,
        arguments: &FieldTable,
    ) -> Result<(), Exception> {
        let binding = match self.binding(source, destination, key, arguments).await {
            Err(Exception { code: Exception::NOT_FOUND, .. }) => return Ok(()),
            binding => binding?,
        };
        if let Destination::Queue(name) = destination {
            // This refuses another connection's exclusive queue.
            self.queue_status(name).await?;
        }

        let (source, arguments) = (self.config.vhost.qualify(source), as_text(arguments));
        self.if_present(|| self.queue.unbind(&self.caller, &source, binding.clone(), Some(&arguments))).await?;
        Ok(())
    }

    /// Converts a binding, if its source exists.
    async fn binding(
        &self,
        source: &str,
        destination: Destination<'_>,
        key: &str,
        arguments: &FieldTable,
    ) -> Result<Binding, Exception> {
        let mut binding = Binding { key: key.to_owned(), ..Binding::default() };
        if self.existing_exchange(source).await?.kind == ExchangeType::Headers {
            binding.matching = Some(header_match(&arguments.into())?);
        }

        match destination {
            Destination::Queue(name) => binding.topic = Some(self.config.vhost.qualify(name)),
            Destination::Exchange(name) => binding.exchange = Some(self.config.vhost.qualify(name)),
        }
        Ok(binding)
    }

    async fn check_destination(&self, destination: Destination<'_>) -> Result<(), Exception> {
        match destination {
            Destination::Queue(name) => self.find_queue(name).await.map(drop),
            // RabbitMQ would delay the messages there, but a delay applies only where a message enters.
            Destination::Exchange(name) if self.existing_exchange(name).await?.delay_header.is_some() => {
                Err(Exception::precondition_failed("a binding to a delayed exchange is not supported; publish to it"))
            }
            Destination::Exchange(_) => Ok(()),
        }
    }
}

/// A table is sorted by name, so equal arguments give equal texts.
fn as_text(arguments: &FieldTable) -> String {
    serde_json::Value::Object(Arguments::from(arguments).0).to_string()
}

const MATCH: &str = "x-match";
