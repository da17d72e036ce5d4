//! All exchanges on which a caller has a grant, with their bindings.

use std::sync::Arc;

use mortarmq_admin_api::{IncomingBinding, IncomingBindingPage};
use mortarmq_calls::Failure;
use mortarmq_shard::Catalog;
use mortarmq_shard::exchange::{Binding, Destination, Exchange};

use super::bindings::view;
use super::{DefinedExchange, Page};
use crate::access::login::Caller;
use crate::queue::Queue;

/// The exchanges that one caller may see, at one moment.
pub struct VisibleExchanges {
    catalog: Arc<Catalog>,
    caller: Caller,
}

impl Queue {
    /// Takes the exchanges of all shards.
    ///
    /// # Errors
    /// If a shard cannot confirm that its part is current.
    pub async fn visible_exchanges(&self, caller: &Caller) -> Result<VisibleExchanges, Failure> {
        // A sync alone would skip the shards that are out of reach.
        self.find_exchanges(Vec::new()).await?;
        Ok(VisibleExchanges { catalog: self.current_catalog().await?, caller: caller.clone() })
    }

    /// Lists the bindings that lead to a topic from the exchanges that the caller may see. Any grant on the topic allows that.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it does not exist; `MALFORMED_PAYLOAD` for an invalid token.
    pub async fn list_incoming_bindings(
        &self,
        caller: &Caller,
        topic: &str,
        page: Page,
    ) -> Result<IncomingBindingPage, Failure> {
        caller.require_visible(topic)?;
        let invalid = |_| Page::invalid_token();
        let listed: usize = if page.token.is_empty() { 0 } else { page.token.parse().map_err(invalid)? };

        // A topic is in the shard of its exchanges.
        self.current_listing(topic).await?;
        let exchanges = VisibleExchanges { catalog: self.catalog(), caller: caller.clone() };

        let (bindings, has_more) = page.cut(exchanges.bindings_to(topic).skip(listed));
        let next_page_token = if has_more { (listed + bindings.len()).to_string() } else { String::new() };
        Ok(IncomingBindingPage { bindings, next_page_token })
    }
}

impl VisibleExchanges {
    /// Their definitions, by name.
    pub fn definitions(&self) -> impl Iterator<Item = DefinedExchange> {
        self.iter().map(DefinedExchange::of)
    }

    /// Their bindings, except to the exclusive queues of others.
    pub fn bindings(&self) -> impl Iterator<Item = IncomingBinding> {
        self.iter().flat_map(|exchange| exchange.bindings(None).filter_map(|binding| self.shown(exchange, binding)))
    }

    /// Those that lead to one topic.
    pub fn bindings_to(&self, topic: &str) -> impl Iterator<Item = IncomingBinding> {
        let lowest = Binding::new(Destination::Topic(topic.to_owned()), "");

        self.iter().flat_map(move |exchange| {
            let first = exchange.has_binding(&lowest).then(|| self.shown(exchange, &lowest)).flatten();
            let destination = lowest.destination.clone();
            let later = exchange.bindings(Some(&lowest)).take_while(move |binding| binding.destination == destination);
            first.into_iter().chain(later.filter_map(|binding| self.shown(exchange, binding)))
        })
    }

    fn iter(&self) -> impl Iterator<Item = &Exchange> {
        self.catalog.exchanges.iter().filter(|exchange| self.caller.rights.may_see(&exchange.definition.name))
    }

    fn shown(&self, source: &Exchange, binding: &Binding) -> Option<IncomingBinding> {
        let is_visible = self.caller.may_see_binding(&self.catalog, binding);
        is_visible.then(|| IncomingBinding { source: source.definition.name.clone(), binding: view(binding) })
    }
}
