//! Keeps a command, and the token of its context, with the broker that the user selected.
//!
//! A broker has two addresses, and each has its own source. The one with the higher precedence selects the broker. A command may use
//! the other one only if both report the same cluster id. This guards against slips; only TLS authenticates a broker.

use std::collections::BTreeSet;
use std::fmt;

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::{Context, probe};
use crate::admin::{self, DEFAULT_ADMIN};
use crate::errors::Failure;
use crate::output::warn;
use crate::session::{self, DEFAULT_SERVER};
use crate::tls::TlsArgs;

/// One of a broker's two listeners, named as its flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub(super) enum Listener {
    Server,
    Admin,
}

/// The sources of an address, by rising precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Default,
    Context,
    Environment,
    Flag,
}

/// The addresses of one listener, separated by commas.
#[derive(Debug)]
struct Address {
    listener: Listener,
    source: Source,
    text: String,
}

/// The connection settings of one command line.
pub(super) struct Selection<'a> {
    pub(super) matches: &'a ArgMatches,
    pub(super) context: &'a Context,
    pub(super) tls: TlsArgs,
    /// The listeners that the command connects to.
    pub(super) used: &'a [Listener],
}

impl Selection<'_> {
    /// Checks that the command reaches only the selected broker.
    ///
    /// # Errors
    /// If the addresses are those of two clusters, or if that cannot be ruled out for addresses from different sources.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Some([lower, higher]) = self.pair_to_compare() else { return Ok(()) };
        let variable = lower.listener.variable();
        let flag = match lower.listener {
            Listener::Server => "--server HOST:PORT",
            Listener::Admin => "--admin URL",
        };
        let remedy = format!("give both addresses of the same cluster: pass {flag}, set {variable}, or use a context");

        match self.is_one_cluster(&higher, &lower) {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(Failure::arguments(format!("this command uses {lower}, but {higher} is another cluster"), remedy))
            }
            // The user paired these, and the command itself reports one that is unreachable.
            Err(_) if lower.source == higher.source => Ok(()),
            Err(failure) => Err(failure.with_remedy(remedy).with_cause(|cause| {
                format!("this command uses {lower}, which may not be the cluster of {higher}: {cause}")
            })),
        }
    }

    /// Why the context's token must not be sent; `None` if it may. A context without addresses is for any broker.
    pub(super) fn reason_to_withhold_token(&self) -> Option<String> {
        for &listener in self.used {
            let address = self.address(listener);
            let stored = self.stored(listener).or_else(|| Listener::ALL.into_iter().find_map(|it| self.stored(it)))?;
            if address.is_within(&self.fallback(listener)) && (stored.listener == listener || self.is_local_context()) {
                continue;
            }

            match self.is_one_cluster(&address, &stored) {
                Ok(true) => {}
                Ok(false) => return Some(format!("{address} is another cluster")),
                Err(failure) => return Some(format!("{address} may be another cluster: {}", failure.cause())),
            }
        }
        None
    }

    /// Checks the addresses that the environment has put in place of those of an explicit `--context`, and warns of each.
    ///
    /// # Errors
    /// If one belongs to another cluster.
    pub(super) fn check_environment(&self) -> Result<(), Failure> {
        for &listener in self.used {
            let address = self.address(listener);
            let Some(stored) = self.stored(listener) else { continue };
            if address.source != Source::Environment || address.is_within(&stored) {
                continue;
            }

            if matches!(self.is_one_cluster(&address, &stored), Ok(false)) {
                let cause = format!("--context selects {stored}, but {address} is another cluster");
                return Err(Failure::arguments(cause, "unset MORTARMQ_SERVER and MORTARMQ_ADMIN, or omit --context"));
            }
            warn(format_args!("{address} overrides the address of --context"));
        }
        Ok(())
    }

    /// Both addresses, the one of lower precedence first; `None` if they need no comparison.
    fn pair_to_compare(&self) -> Option<[Address; 2]> {
        let mut pair = Listener::ALL.map(|listener| self.address(listener));
        pair.sort_by_key(|address| address.source);
        let [lower, higher] = &pair;

        // An address that only repeats the one of the lower source overrides nothing.
        let replaced = match lower.source {
            Source::Default => Some(higher.listener.default_address()),
            Source::Context => self.stored(higher.listener),
            Source::Environment => {
                std::env::var(higher.listener.variable()).ok().map(|text| Address { text, ..*higher })
            }
            Source::Flag => None,
        };
        let is_needed = if lower.source == higher.source {
            self.used == Listener::ALL
        } else {
            self.used.contains(&lower.listener) && !replaced.is_some_and(|replaced| higher.is_within(&replaced))
        };
        is_needed.then_some(pair)
    }

    fn is_one_cluster(&self, one: &Address, other: &Address) -> Result<bool, Failure> {
        let mut ids = one.cluster_ids(&self.tls)?;
        ids.extend(other.cluster_ids(&self.tls)?);
        Ok(ids.len() == 1)
    }

    /// Whether the context names nothing but default addresses.
    fn is_local_context(&self) -> bool {
        Listener::ALL.into_iter().all(|listener| self.fallback(listener).is_within(&listener.default_address()))
    }

    /// The address that is in effect.
    fn address(&self, listener: Listener) -> Address {
        let id = listener.to_string();
        let values = self.matches.get_raw(&id).into_iter().flatten();
        let text = values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
        match self.matches.value_source(&id) {
            Some(ValueSource::CommandLine) => Address { listener, source: Source::Flag, text },
            Some(ValueSource::EnvVariable) if !text.is_empty() => {
                Address { listener, source: Source::Environment, text }
            }
            _ => self.fallback(listener),
        }
    }

    /// The address that applies without a flag or a variable.
    fn fallback(&self, listener: Listener) -> Address {
        self.stored(listener).unwrap_or_else(|| listener.default_address())
    }

    fn stored(&self, listener: Listener) -> Option<Address> {
        let text = match listener {
            Listener::Server => self.context.server.clone()?,
            Listener::Admin => self.context.admin.clone()?,
        };
        Some(Address { listener, source: Source::Context, text })
    }
}

impl Listener {
    pub(super) const ALL: [Self; 2] = [Self::Server, Self::Admin];

    pub(super) const fn variable(self) -> &'static str {
        match self {
            Self::Server => "MORTARMQ_SERVER",
            Self::Admin => "MORTARMQ_ADMIN",
        }
    }

    fn default_address(self) -> Address {
        let text = match self {
            Self::Server => DEFAULT_SERVER,
            Self::Admin => DEFAULT_ADMIN,
        };
        Address { listener: self, source: Source::Default, text: text.to_owned() }
    }
}

impl Address {
    /// Each node's address, with its port.
    fn nodes(&self) -> Result<Vec<String>, String> {
        let parse = match self.listener {
            Listener::Server => session::address,
            Listener::Admin => admin::url,
        };
        self.text.split(',').map(parse).collect()
    }

    /// Whether `other` lists all of its nodes.
    fn is_within(&self, other: &Self) -> bool {
        let (Ok(nodes), Ok(others)) = (self.nodes(), other.nodes()) else { return false };
        nodes.iter().all(|node| others.iter().any(|other| host_and_port(node) == host_and_port(other)))
    }

    /// The cluster ids that its nodes report. Nodes that are down are skipped, unless all are.
    fn cluster_ids(&self, tls: &TlsArgs) -> Result<BTreeSet<u128>, Failure> {
        let nodes = self.nodes().map_err(|cause| Failure::arguments(cause, "correct the address"))?;
        let probe = match self.listener {
            Listener::Server => probe::server,
            Listener::Admin => probe::admin,
        };

        let mut ids = BTreeSet::new();
        let what = format!("{} reports no cluster id (it is starting, or needs --tls-ca)", self.text);
        let mut failure = Failure::arguments(what, "check the address");
        for node in nodes {
            match probe(&node, tls) {
                Ok(id) => ids.extend(id),
                Err(unreachable) => failure = unreachable,
            }
        }
        if ids.is_empty() { Err(failure) } else { Ok(ids) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { listener, source, text } = self;
        match source {
            Source::Default => write!(formatter, "the default --{listener} {text}"),
            Source::Context => write!(formatter, "the context's --{listener} {text}"),
            Source::Environment => write!(formatter, "{}={text}", listener.variable()),
            Source::Flag => write!(formatter, "--{listener} {text}"),
        }
    }
}

/// Reduces the spellings of a node's address to one.
fn host_and_port(node: &str) -> (&str, &str) {
    let rest = node.split_once("://").map_or(node, |(_, rest)| rest);
    match rest.rsplit_once(':') {
        Some(("localhost", port)) => ("127.0.0.1", port),
        parts => parts.unwrap_or((node, "")),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::{Context, Listener, Selection, TlsArgs};

    #[test]
    fn default_address_is_compared_when_outranked() {
        let command = Command::new("").no_binary_name(true).args(["server", "admin"].map(|id| Arg::new(id).long(id)));
        for (flags, stored_server, used, is_compared) in [
            ("", None, Listener::Admin, false),
            ("--server a", None, Listener::Server, false),
            ("--server a", None, Listener::Admin, true),
            ("--admin a", None, Listener::Server, true),
            ("--server localhost", None, Listener::Admin, false),
            ("--admin http://127.0.0.1:7190/", None, Listener::Server, false),
            ("", Some("a"), Listener::Admin, true),
            ("", Some("a"), Listener::Server, false),
        ] {
            let matches = &command.clone().get_matches_from(flags.split_whitespace());
            let context = &Context { server: stored_server.map(str::to_owned), ..Context::default() };
            let selection = Selection { matches, context, tls: TlsArgs::default(), used: &[used] };
            assert_eq!(selection.pair_to_compare().is_some(), is_compared, "{flags} {stored_server:?} {used}");
        }
    }
}
