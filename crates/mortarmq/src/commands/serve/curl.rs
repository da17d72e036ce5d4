//! The `curl` commands in the startup banner.

use std::net::SocketAddr;
use std::path::Path;

use mortarmq_server::Config;
use mortarmq_server::access::Action;

use crate::output::shell_word;

/// The address as a local client writes it, which cannot connect to a wildcard.
pub(super) fn reachable(address: SocketAddr) -> String {
    if address.ip().is_unspecified() { format!("localhost:{}", address.port()) } else { address.to_string() }
}

/// Returns indented commands that create a topic, produce and consume through `address`. `ca` is the CA file if the
/// node uses TLS.
pub(super) fn commands(config: &Config, address: SocketAddr, ca: Option<&Path>) -> String {
    let host = reachable(address);
    let (scheme, trust) = match ca {
        Some(ca) => ("https", format!(" --cacert {}", shell_word(&std::path::absolute(ca).unwrap_or(ca.into())))),
        None => ("http", String::new()),
    };
    let curl = format!("  curl{trust}{} {scheme}://{host}/v1/topics", credentials(config));
    let json = "-H 'Content-Type: application/json' -d";
    format!(
        "{curl} {json} '{{\"name\":\"jobs\",\"preset\":\"standard\",\"partitions\":1}}'\n\
         {curl}/jobs/produce {json} '{{\"id\":1}}'\n\
         {curl}/jobs/consume\n"
    )
}

/// The flag that authenticates without showing a secret: the shell supplies a token, or curl prompts for a password.
fn credentials(config: &Config) -> String {
    if !config.requires_credentials() {
        return String::new();
    }
    if !config.tokens.is_empty() {
        // `:?` makes the shell report a missing variable by name.
        return " -H \"Authorization: Bearer ${MORTARMQ_TOKEN:?}\"".to_owned();
    }
    let admin = config.users.iter().find(|user| user.grants.iter().any(|grant| grant.action == Action::Admin));
    let name = admin.or(config.users.first()).map_or("admin", |user| &user.name);
    format!(" --user {}", shell_word(name.as_ref()))
}
