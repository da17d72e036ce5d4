//! `exchanges bind`, `unbind` and `bindings`.

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use mortarmq_admin_api::{Binding, BindingPage, ExchangeType, HeaderMatch, MatchMode};
use serde_json::json;
use strum::VariantNames as _;

use super::{ExchangeArgs, parse_name, print_result};
use crate::admin::{Admin, Route};
use crate::errors::Failure;
use crate::output::{Cell, Rows, warn};

/// The arguments that identify a binding.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("destination").required(true))]
pub(crate) struct BindingArgs {
    /// Topic that receives the messages
    #[arg(long, value_name = "NAME", group = "destination")]
    topic: Option<String>,
    /// Exchange that receives the messages
    #[arg(long, value_name = "NAME", group = "destination", value_parser = parse_name)]
    exchange: Option<String>,
    /// Routing key, or for a topic exchange a pattern in which * is one word and # is any number of words
    #[arg(long, short, alias = "routing-key", value_name = "KEY")]
    key: Option<String>,
    /// For a headers exchange, a header that the message must have; repeatable
    #[arg(long = "match", value_name = "NAME[=VALUE]")]
    headers: Vec<String>,
    /// How many of the --match headers must match
    #[arg(long, value_name = "MODE", default_value = "all",
        value_parser = PossibleValuesParser::new(MatchMode::VARIANTS).try_map(|name| name.parse::<MatchMode>()))]
    mode: MatchMode,
    #[command(flatten)]
    source: ExchangeArgs,
}

impl BindingArgs {
    fn binding(&self) -> Result<Binding, Failure> {
        let mut matching = HeaderMatch { mode: self.mode, ..HeaderMatch::default() };
        for text in &self.headers {
            let (name, value) = text.split_once('=').map_or((text.as_str(), None), |(name, value)| (name, Some(value)));
            if matching.headers.insert(name.to_owned(), value.map(str::to_owned)).is_some() {
                return Err(Failure::arguments(format!("--match names {name:?} twice"), "add one binding per value"));
            }
        }

        Ok(Binding {
            topic: self.topic.clone(),
            exchange: self.exchange.clone(),
            key: self.key.clone().unwrap_or_default(),
            matching: (matching != HeaderMatch::default()).then_some(matching),
        })
    }
}

/// Adds a binding, unless it exists.
pub(crate) fn bind(admin: &Admin, source: &str, binding: &Binding) -> Result<(), Failure> {
    post(admin, &["v1", "exchanges", source, "bind"], binding)
}

/// Fetches the bindings that lead from an exchange.
pub(crate) fn fetch_all(admin: &Admin, source: &str) -> Result<Vec<Binding>, Failure> {
    let split = |page: BindingPage| (page.bindings, page.next_page_token);
    admin.all_pages(&["v1", "exchanges", source, "bindings"], split)
}

/// The kind and the name of a binding's destination.
pub(crate) fn destination(binding: &Binding) -> (&'static str, &str) {
    match &binding.exchange {
        Some(name) => ("exchange", name),
        None => ("topic", binding.topic.as_deref().unwrap_or_default()),
    }
}

/// A condition on one line, such as `all {"region":"eu"}`.
pub(crate) fn describe_match(matching: &HeaderMatch) -> String {
    format!("{} {}", matching.mode, json!(matching.headers))
}

pub(super) fn run_bind(args: &BindingArgs) -> Result<(), Failure> {
    let binding = args.binding()?;
    let admin = Admin::new(&args.source.admin)?;
    let source = super::fetch(&admin, &args.source.name)?;
    bind(&admin, &source.name, &binding)?;

    if let Some(warning) = key_warning(source.kind, &binding.key) {
        warn(format_args!("in a {} exchange, {warning}", source.kind));
    }
    print_result("bound", args.source.rows)
}

pub(super) fn run_unbind(args: &BindingArgs) -> Result<(), Failure> {
    let binding = args.binding()?;
    let admin = Admin::new(&args.source.admin)?;

    // The response does not say whether the binding existed, and a mistyped key must not look like a success.
    let existed = fetch_all(&admin, &args.source.name)?.contains(&binding);
    post(&admin, &["v1", "exchanges", &args.source.name, "unbind"], &binding)?;
    print_result(if existed { "unbound" } else { "not_found" }, args.source.rows)
}

pub(super) fn run_list(args: &ExchangeArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["kind", "destination", "key", "match"], args.rows);
    for binding in fetch_all(&Admin::new(&args.admin)?, &args.name)? {
        let (kind, name) = destination(&binding);
        let matching = binding.matching.as_ref().map(describe_match);
        rows.push([Some(kind), Some(name), Some(&binding.key), matching.as_deref()].map(Cell::text).into())?;
    }
    rows.finish()
}

fn post(admin: &Admin, path: &[&str], binding: &Binding) -> Result<(), Failure> {
    admin.post_of_topic(destination(binding).1, Route { path, query: &[] }, &json!(binding))
}

/// Describes a valid key that is unlikely to match what its author meant.
fn key_warning(kind: ExchangeType, key: &str) -> Option<&'static str> {
    let has_wildcard = |text: &str| text.contains(['*', '#']);
    match kind {
        ExchangeType::Fanout | ExchangeType::Headers => (!key.is_empty()).then_some("the key has no effect"),
        ExchangeType::Direct | ExchangeType::Topic if key.is_empty() => {
            Some("a binding without --key matches only an empty routing key")
        }
        ExchangeType::Direct => has_wildcard(key).then_some("* and # are no wildcards"),
        ExchangeType::Topic => {
            let is_partial = key.split('.').any(|word| word.len() > 1 && has_wildcard(word));
            is_partial.then_some("* and # are wildcards only as whole words, between dots")
        }
    }
}
