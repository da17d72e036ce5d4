//! Writes the configuration of a cluster: one directory per node, to be copied unchanged to that node's machine.

use std::io::Write;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use super::certificates::{self, CA_FILE, CERTIFICATE_FILE, KEY_FILE};
use super::{
    Args, Credentials, DATA_DIR, Listen, PUBLIC, SECRET, USER, absolute, configuration, make_directory, write_all,
};
use crate::errors::Failure;
use crate::output::shell_word;
use crate::tokens::random_text;

/// Runs `init --nodes`.
pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let hosts = hosts(&args.nodes)?;
    let lists: Vec<Vec<String>> = hosts
        .iter()
        .map(|host| certificates::names_of([host].into_iter().chain(&args.names)))
        .collect::<Result<_, _>>()?;
    let (drawn, secret, made) = (Credentials::draw()?, random_text::<24>()?, certificates::make(&lists)?);
    let name = args.file.file_name().map_or_else(|| "mortarmq.toml".into(), PathBuf::from);
    let mut files = Vec::new();
    for (node, issued) in made.issued.into_iter().enumerate() {
        let folder = folder(&args.file, node);
        let more = section(node, &hosts, &secret);
        files.push((folder.join(&name), configuration(&drawn, &listen(&hosts[node]), &more), SECRET));
        files.push((folder.join(CA_FILE), made.ca.clone(), PUBLIC));
        files.push((folder.join(CERTIFICATE_FILE), issued.certificate, PUBLIC));
        files.push((folder.join(KEY_FILE), issued.key, SECRET));
    }
    let folders: Vec<PathBuf> = (0..hosts.len()).map(|node| folder(&args.file, node)).collect();
    folders.iter().try_for_each(|folder| make_directory(folder))?;
    if let Err(failure) = write_all(&files) {
        // Only empty directories are removed, so existing files stay.
        folders.iter().for_each(|folder| drop(std::fs::remove_dir(folder)));
        return Err(failure);
    }
    folders.iter().try_for_each(|folder| make_directory(&folder.join(DATA_DIR)))?;
    tell(&hosts, &folders, &name, &drawn)
}

fn tell(hosts: &[String], folders: &[PathBuf], name: &Path, drawn: &Credentials) -> Result<(), Failure> {
    let list: Vec<String> =
        folders.iter().zip(hosts).map(|(folder, host)| format!("{} ({host})", folder.display())).collect();
    let ca = folders.first().map(|folder| absolute(folder.join(CA_FILE))).unwrap_or_default();
    let urls: Vec<String> = hosts.iter().map(|host| format!("https://{}:7191", bracketed(host))).collect();

    let text = format!(
        "wrote   {list}\n\
         admin   {admin}   (full access)\n\
         app     {app}   (publish, consume and create topics)\n\
         user    {USER} {password}   (full access over HTTP and AMQP: curl --cacert {CA_FILE} --user {USER})\n\
         \n\
         Save the tokens and the password now: the files store only their hashes.\n\
         Copy each directory to its host and start the node from within it. The cluster starts when all nodes are up.\n\
         Give {CA_FILE} to clients, and keep the other files private.\n\
         \n\
         \x20 mortarmq serve --config {name}\n\
         \x20 export MORTARMQ_TLS_CA={ca} MORTARMQ_TOKEN={app} MORTARMQ_URL={urls} NODE_EXTRA_CA_CERTS={ca}\n\
         \x20 mortarmq topics create orders --server {servers}\n",
        list = list.join(", "),
        admin = drawn.admin.token,
        app = drawn.app.token,
        password = drawn.user.password,
        name = shell_word(name),
        ca = shell_word(&ca),
        urls = shell_word(urls.join(",").as_ref()),
        servers = hosts.iter().map(|host| bracketed(host)).collect::<Vec<_>>().join(","),
    );
    std::io::stdout().write_all(text.as_bytes()).map_err(Failure::from_stdout)
}

/// The cluster section of a node's configuration file.
fn section(node: usize, hosts: &[String], secret: &str) -> String {
    let peer = |(id, host): (usize, &String)| {
        let host = bracketed(host);
        format!("\x20 {{ id = {id}, peer = \"{host}:7189\", client = \"{host}:7188\", http = \"{host}:7191\" }},\n")
    };
    let any = listen(&hosts[node]).public;
    let peers: String = hosts.iter().enumerate().map(peer).collect();
    format!(
        "# This node's id, and all nodes of the cluster. The list must be the same on every node.\n\
         node_id = {node}\n\
         peers = [\n\
         {peers}\
         ]\n\
         listen_peer = \"{any}:7189\"\n\
         \n\
         # Authentication and TLS between nodes. The certificate must name this node's host in peers.\n\
         peer_secret = \"{secret}\"\n\
         peer_tls_cert = \"{CERTIFICATE_FILE}\"\n\
         peer_tls_key = \"{KEY_FILE}\"\n\
         peer_tls_ca = \"{CA_FILE}\"\n\
         \n"
    )
}

fn hosts(given: &[String]) -> Result<Vec<String>, Failure> {
    let given: Vec<String> = given.iter().map(|host| host.trim().to_lowercase()).collect();
    let mut each = given.clone();
    each.sort_unstable();
    each.dedup();
    if each.len() != given.len() || !(2..=NODES_MOST).contains(&given.len()) {
        let what = format!("a cluster needs 2 to {NODES_MOST} nodes, each on a different host");
        return Err(Failure::arguments(what, "list each host once: --nodes 10.0.0.1,10.0.0.2,10.0.0.3"));
    }
    Ok(given)
}

/// The addresses for a node on this host. Nodes on loopback addresses share one machine, so each takes only its own. The IPv6
/// wildcard also accepts IPv4.
fn listen(host: &str) -> Listen<'_> {
    match host.parse() {
        Ok(IpAddr::V4(address)) if address.is_loopback() => Listen { public: host, admin: host },
        Ok(IpAddr::V6(address)) if address.is_loopback() => Listen { public: "[::1]", admin: "[::1]" },
        Ok(IpAddr::V6(_)) => Listen { public: "[::]", ..Listen::ALONE },
        Err(_) if host == "localhost" => Listen { public: "127.0.0.1", ..Listen::ALONE },
        Ok(IpAddr::V4(_)) | Err(_) => Listen::ALONE,
    }
}

/// The host as written before a port: an IPv6 address gets brackets.
fn bracketed(host: &str) -> String {
    if is_ipv6(host) { format!("[{host}]") } else { host.to_owned() }
}

fn is_ipv6(host: &str) -> bool {
    host.parse::<Ipv6Addr>().is_ok()
}

fn folder(file: &Path, node: usize) -> PathBuf {
    file.with_file_name(format!("node{node}"))
}

/// The maximum size of a cluster.
const NODES_MOST: usize = 9;

#[cfg(test)]
mod tests {
    use super::{hosts, section};

    #[test]
    fn a_node_is_told_of_all_and_listens_where_the_others_reach_it() {
        let hosts: Vec<String> = ["10.0.0.1", "node-b.example", "fd00::3"].map(str::to_owned).to_vec();
        let first = section(0, &hosts, "a secret");
        assert!(first.contains("node_id = 0\n") && first.contains("listen_peer = \"0.0.0.0:7189\""), "{first}");
        let third = section(2, &hosts, "a secret");
        assert!(third.contains("node_id = 2\n") && third.contains("listen_peer = \"[::]:7189\""), "{third}");
        let line = "{ id = 2, peer = \"[fd00::3]:7189\", client = \"[fd00::3]:7188\", http = \"[fd00::3]:7191\" },";
        assert!([first, third].iter().all(|text| text.contains(line) && text.contains("\"node-b.example:7189\"")));
    }

    #[test]
    fn a_cluster_has_some_nodes_each_on_its_own_host() {
        let given = |count: usize| (0..count).map(|node| format!("10.0.0.{node}")).collect::<Vec<_>>();
        assert!([2, 3, 9].iter().all(|count| hosts(&given(*count)).is_ok()));
        assert!([1, 10].iter().all(|count| hosts(&given(*count)).is_err()));
        assert!(hosts(&[given(2), given(1)].concat()).is_err(), "twice the same");
    }
}
