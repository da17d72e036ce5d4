//! The banner that a node prints when it is ready: its addresses, its access rules and some first commands.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;

use mortarmq_server::config::TlsFiles;
use mortarmq_server::{Addresses, Config, Running};

use super::curl::{self, reachable};
use super::logs;
use crate::commands::init::certificates::CA_FILE;
use crate::output::{grouped, shell_word};
use crate::session;

/// Prints the startup banner, whose last line is `ready`. It has its own thread, so that a blocked stdout cannot keep the node
/// from handling signals.
pub(super) fn print(config: &Config, running: &Running) {
    let banner = banner(config, running);
    let warn = |error| tracing::warn!(%error, "cannot print the banner on stdout; the node keeps running");
    let print = move || {
        // The log of the start comes first.
        logs::flush();
        std::io::stdout().write_all(banner.as_bytes()).unwrap_or_else(warn);
    };
    std::thread::Builder::new().name("banner".to_owned()).spawn(print).map_or_else(warn, drop);
}

fn banner(config: &Config, running: &Running) -> String {
    let data = config.data_dir.display();
    let recovery = running.recovery();
    let found = if recovery.is_new {
        "new".to_owned()
    } else {
        format!("recovered {} messages in {:.1} s", grouped(recovery.messages), recovery.seconds)
    };
    let Addresses { client, http, sqs, amqp, management, ws, admin, peer } = running.addresses();
    let port = client.port();
    let server = match client.ip() {
        _ if port == session::DEFAULT_CLIENT_PORT => String::new(),
        // Clients cannot connect to a wildcard address.
        ip if ip.is_unspecified() => format!(" --server localhost:{port}"),
        _ => format!(" --server {client}"),
    };
    let web = if config.tls.is_some() { "wss" } else { "ws" };
    let ws = ws.map_or_else(String::new, |address| format!("ws      {web}://{address}\n"));
    let peer = peer.zip(config.cluster.as_ref()).map_or_else(String::new, |(address, cluster)| {
        let nodes: Vec<String> = cluster.nodes().iter().map(ToString::to_string).collect();
        let tls = if cluster.tls.is_some() { ", over TLS" } else { "" };
        format!("peer    {address} (nodes {}{tls})\n", nodes.join(", "))
    });
    let (scheme, export) = match &config.tls {
        None => ("http", String::new()),
        Some(files) => ("https", format!("\x20 export MORTARMQ_TLS_CA={}\n", shell_word(&ca_of(files)))),
    };
    // The admin listener serves the same routes.
    let curl = curl::commands(config, http.unwrap_or(admin), config.tls.as_ref().map(ca_of).as_deref());
    let clients = client_environment(config, scheme, http.unwrap_or(admin));
    let http = http.map_or_else(String::new, |address| format!("http    {scheme}://{address}\n"));
    let aws = sqs.map_or_else(String::new, |address| aws_environment(config, scheme, address));
    let sqs = sqs.map_or_else(String::new, |address| format!("sqs     {scheme}://{address}\n"));
    let amqp_scheme = if config.tls.is_some() { "amqps" } else { "amqp" };
    let amqp = amqp.map_or_else(String::new, |address| format!("amqp    {amqp_scheme}://{address}\n"));
    let management = management.map_or_else(String::new, |address| format!("rabbit  {scheme}://{address}/api/\n"));
    format!(
        "mortarmq {version}, node {node}\n\
         data    {data} ({found})\n\
         client  {client}\n\
         {http}\
         {sqs}\
         {amqp}\
         {management}\
         {ws}\
         {peer}\
         admin   {scheme}://{admin}\n\
         console {scheme}://{console}/\n\
         access  {access}\n\
         \n\
         {curl}\
         \n\
         {export}\
         \x20 mortarmq topics create orders{server}\n\
         \x20 mortarmq pub orders hello{server}\n\
         \x20 mortarmq sub orders --group billing{server}\n\
         \n\
         {clients}\
         {aws}\
         \n\
         ready\n",
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_id,
        console = reachable(admin),
        access = access(config, client),
    )
}

/// The command that points the Python and TypeScript clients at the node.
fn client_environment(config: &Config, scheme: &str, address: SocketAddr) -> String {
    format!("  export MORTARMQ_URL={scheme}://{}{}\n", reachable(address), ca_variable(config, "NODE_EXTRA_CA_CERTS"))
}

/// A space and an assignment of the CA file to a variable; empty without TLS.
fn ca_variable(config: &Config, name: &str) -> String {
    config.tls.as_ref().map_or_else(String::new, |files| format!(" {name}={}", shell_word(&ca_of(files))))
}

/// The command that points AWS clients at the SQS listener.
fn aws_environment(config: &Config, scheme: &str, address: SocketAddr) -> String {
    let host = reachable(address);
    let keys = if config.requires_credentials() {
        "  # and the keys from: mortarmq sqs-key NAME"
    } else {
        "AWS_ACCESS_KEY_ID=dev AWS_SECRET_ACCESS_KEY=dev"
    };
    let region = &config.sqs.region;
    let ca = ca_variable(config, "AWS_CA_BUNDLE");
    format!(
        "  export AWS_ENDPOINT_URL_SQS={scheme}://{host} AWS_REGION={region} AWS_DEFAULT_REGION={region}{ca} {keys}\n"
    )
}

/// The CA file that `init` wrote next to the certificate, or a placeholder.
fn ca_of(files: &TlsFiles) -> PathBuf {
    let beside = files.certificate.with_file_name(CA_FILE);
    if beside.exists() { std::path::absolute(&beside).unwrap_or(beside) } else { PathBuf::from("CA.pem") }
}

/// The `access` line of the banner.
fn access(config: &Config, client: SocketAddr) -> String {
    let asks = match config.tokens.len() + config.users.len() {
        0 if config.allow_anonymous => return "OPEN: anyone who can reach this node has full access".to_owned(),
        0 if config.tls.is_some() => return "loopback only, over TLS; no credentials required".to_owned(),
        0 => return "loopback only; no credentials required".to_owned(),
        1 if config.users.is_empty() => "token required (1 configured)".to_owned(),
        count if config.users.is_empty() => format!("token required ({count} configured)"),
        count => format!("token or password required ({count} configured)"),
    };
    if config.tls.is_some() {
        return format!("{asks}, over TLS");
    }
    if client.ip().to_canonical().is_loopback() {
        return asks;
    }
    format!("{asks}; without TLS, credentials and messages travel unencrypted")
}
