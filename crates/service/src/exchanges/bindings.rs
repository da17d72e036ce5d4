//! Adds, removes and lists bindings. The catalog holds them, so a list costs the leader nothing.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use mortarmq_admin_api::{self as api, BindingPage};
use mortarmq_calls::Failure;
use mortarmq_shard::Catalog;
use mortarmq_shard::command::ExchangeCommand;
use mortarmq_shard::exchange::{Binding, Destination, Exchange, HeaderMatch, MatchMode};
use mortarmq_types::Position;
use mortarmq_wire::ErrorCode;

use super::{Page, unknown_exchange};
use crate::access::digest_of;
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// Adds a binding, unless it exists. The caller needs `consume` on the source, and must be able to produce to the destination
    /// or own it. AMQP passes the arguments of its method, which select a [variant](Exchange::variants).
    ///
    /// # Errors
    /// `UNKNOWN_EXCHANGE` or `UNKNOWN_TOPIC` if an end is missing; `LINK_CONFLICT` if the topic cannot be bound.
    pub async fn bind(
        &self,
        caller: &Caller,
        source: &str,
        binding: api::Binding,
        arguments: Option<&str>,
    ) -> Result<(Position, ()), Failure> {
        let binding = parse(binding)?;
        let variant = arguments.map(variant);
        let owner = self.authorize_binding(caller, source, &binding.destination).await?;

        let is_bound = |exchange: &Exchange| match variant {
            Some(variant) => exchange.variants(&binding).contains(&variant),
            None => exchange.has_binding(&binding),
        };
        let is_in_effect = |catalog: &Catalog| {
            catalog.exchanges.get(source).is_some_and(is_bound)
                && (owner.is_none() || owner.as_deref() == owner_of(catalog, &binding.destination))
        };
        // The first look spares a new binding the sync.
        if is_in_effect(&self.catalog()) {
            let position = self.sync().await?;
            if is_in_effect(&self.catalog()) {
                return Ok((position, ()));
            }
        }

        let source = source.to_owned();
        let command = match variant {
            Some(variant) => ExchangeCommand::Variant { source, binding, owner, variant, is_bound: true },
            None => ExchangeCommand::Bind { source, binding, owner },
        };
        Ok((self.change_exchange(caller, command).await?.0, ()))
    }

    /// Removes a binding, or only the variant with these arguments, if it exists. It needs the same rights as [`Self::bind`].
    ///
    /// # Errors
    /// `UNKNOWN_EXCHANGE` if the source does not exist.
    pub async fn unbind(
        &self,
        caller: &Caller,
        source: &str,
        binding: api::Binding,
        arguments: Option<&str>,
    ) -> Result<(Position, ()), Failure> {
        let binding = parse(binding)?;
        let owner = self.authorize_binding(caller, source, &binding.destination).await?;

        let source = source.to_owned();
        let command = match arguments.map(variant) {
            Some(variant) => ExchangeCommand::Variant { source, binding, owner, variant, is_bound: false },
            None => ExchangeCommand::Unbind { source, binding, owner },
        };
        Ok((self.change_exchange(caller, command).await?.0, ()))
    }

    /// Lists the bindings that lead from an exchange, except to the exclusive queues of others. Any grant on it allows that.
    ///
    /// # Errors
    /// `UNKNOWN_EXCHANGE` if it does not exist; `MALFORMED_PAYLOAD` for an invalid token.
    pub async fn list_bindings(
        &self,
        caller: &Caller,
        name: &str,
        page: Page,
    ) -> Result<(Position, BindingPage), Failure> {
        caller.require_visible_exchange(name)?;
        let cursor = Cursor::parse(&page.token)?;

        let position = self.sync().await?;
        let catalog = self.catalog();
        let exchange = catalog.exchanges.get(name).ok_or_else(|| unknown_exchange(name))?;

        let is_visible = |binding: &&Binding| caller.may_see_binding(&catalog, binding);
        let (bindings, has_more) = match &cursor {
            Some(cursor) => page.cut(cursor.following(exchange).filter(is_visible)),
            None => page.cut(exchange.bindings(None).filter(is_visible)),
        };
        let next_page_token = match bindings.last() {
            Some(last) if has_more => Cursor::after(exchange, last).token(),
            Some(_) | None => String::new(),
        };
        Ok((position, BindingPage { bindings: bindings.into_iter().map(view).collect(), next_page_token }))
    }
}

/// The digest that tells apart bindings which differ only in their AMQP arguments.
fn variant(arguments: &str) -> u64 {
    u64::from_be_bytes(*digest_of(arguments.as_bytes()).first_chunk().expect("a digest has 32 bytes"))
}

/// A position among an exchange's bindings. It counts header matches, because they can be too long for a URL.
struct Cursor {
    /// The last listed binding without its match, which sorts before all with the same destination and key.
    start: Binding,
    /// The number of listed bindings after `start`.
    listed: usize,
}

impl Cursor {
    fn after(exchange: &Exchange, last: &Binding) -> Self {
        let start = Binding { header_match: HeaderMatch::default(), ..last.clone() };
        let listed = exchange.bindings(Some(&start)).take_while(|binding| *binding <= last).count();
        Self { start, listed }
    }

    fn following<'a>(&'a self, exchange: &'a Exchange) -> impl Iterator<Item = &'a Binding> {
        let was_listed = |(index, binding): &(usize, &Binding)| {
            *index < self.listed && binding.destination == self.start.destination && binding.key == self.start.key
        };
        exchange.bindings(Some(&self.start)).enumerate().skip_while(was_listed).map(|(_, binding)| binding)
    }

    fn token(&self) -> String {
        let json = serde_json::json!([self.start.destination, self.start.key, self.listed]);
        BASE64_URL_SAFE_NO_PAD.encode(json.to_string())
    }

    /// Returns `None` for the first page.
    fn parse(token: &str) -> Result<Option<Self>, Failure> {
        if token.is_empty() {
            return Ok(None);
        }

        let json = BASE64_URL_SAFE_NO_PAD.decode(token).unwrap_or_default();
        let Ok((destination, key, listed)) = serde_json::from_slice(&json) else {
            return Err(Page::invalid_token());
        };
        Ok(Some(Self { start: Binding { destination, key, header_match: HeaderMatch::default() }, listed }))
    }
}

pub(super) fn view(binding: &Binding) -> api::Binding {
    let mut view = api::Binding { key: binding.key.clone(), ..api::Binding::default() };
    match binding.destination.clone() {
        Destination::Topic(name) => view.topic = Some(name),
        Destination::Exchange(name) => view.exchange = Some(name),
    }

    if binding.header_match != HeaderMatch::default() {
        let mode = match binding.header_match.mode {
            MatchMode::All => api::MatchMode::All,
            MatchMode::Any => api::MatchMode::Any,
        };
        view.matching = Some(api::HeaderMatch { mode, headers: binding.header_match.headers.clone() });
    }
    view
}

pub(super) fn parse(binding: api::Binding) -> Result<Binding, Failure> {
    let destination = match (binding.topic, binding.exchange) {
        (Some(name), None) => Destination::Topic(name),
        (None, Some(name)) => Destination::Exchange(name),
        _ => return Err(malformed("a binding has one destination; give either topic or exchange")),
    };

    let api::HeaderMatch { mode, headers } = binding.matching.unwrap_or_default();
    let mode = match mode {
        api::MatchMode::All => MatchMode::All,
        api::MatchMode::Any => MatchMode::Any,
    };
    Ok(Binding { destination, key: binding.key, header_match: HeaderMatch { mode, headers } })
}

fn owner_of<'a>(catalog: &'a Catalog, destination: &Destination) -> Option<&'a str> {
    match destination {
        Destination::Topic(name) => catalog.owner(name),
        Destination::Exchange(name) => catalog.exchanges.get(name)?.definition.owner.as_deref(),
    }
}

fn malformed(text: &str) -> Failure {
    Failure::new(ErrorCode::MalformedPayload, text)
}
