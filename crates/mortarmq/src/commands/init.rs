//! `init`: writes a ready-to-use configuration with credentials and TLS, for a single node or for each node of a cluster.

pub(crate) mod certificates;
mod cluster;

use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use self::certificates::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::errors::Failure;
use crate::output::shell_word;
use crate::tokens::{GeneratedToken, GeneratedUser, GrantLine, draw, draw_user};

/// Generate a configuration file with credentials and a TLS certificate
///
/// Creates an admin token, an application token that can publish, consume and create topics, and the root user `admin`
/// for HTTP. The tokens and the password are printed once; the file stores only their hashes.
///
/// Also writes a CA certificate and a server certificate with its key, valid for ten years, next to the file. The CA's
/// key is discarded. Files with secrets get mode 0600, and existing files are never overwritten.
///
/// With --nodes, writes one directory per node (node0, node1, ...), with a shared peer secret and TLS between the
/// nodes. For a cluster on one machine without credentials, see `local-cluster`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq init\n  mortarmq init --nodes 10.0.0.1,10.0.0.2,10.0.0.3")]
pub(crate) struct Args {
    /// Configuration file to create; must not exist
    #[arg(default_value = "mortarmq.toml")]
    file: PathBuf,
    /// Additional host name or IP address for the certificate; clients must connect by a listed name. Repeatable
    #[arg(long = "name", value_name = "HOST_OR_IP")]
    names: Vec<String>,
    /// Configure a cluster on these 2 to 9 hosts, in order of node id
    #[arg(long, value_name = "HOST,HOST,...", value_delimiter = ',')]
    nodes: Vec<String>,
}

/// The generated tokens and user.
struct Credentials {
    admin: GeneratedToken,
    app: GeneratedToken,
    user: GeneratedUser,
}

impl Credentials {
    fn draw() -> Result<Self, Failure> {
        let everything = ["*".to_owned()];
        let actions = ["produce", "consume", "create"];
        let grants = actions.into_iter().filter_map(|action| GrantLine::on(action, &everything)).collect();
        let (admin, app) = (draw("admin", vec![GrantLine::admin()])?, draw("app", grants)?);
        Ok(Self { admin, app, user: draw_user(USER, vec![GrantLine::admin()])? })
    }
}

/// Runs `init`.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    if !args.nodes.is_empty() {
        return cluster::run(args);
    }
    let drawn = Credentials::draw()?;
    let names = certificates::names(&args.names)?;
    let made = certificates::make(std::slice::from_ref(&names))?;
    let beside = |name| args.file.with_file_name(name);
    let mut files = vec![
        (args.file.clone(), configuration(&drawn, &Listen::ALONE, ""), SECRET),
        (beside(CA_FILE), made.ca, PUBLIC),
    ];
    for issued in made.issued {
        files.push((beside(CERTIFICATE_FILE), issued.certificate, PUBLIC));
        files.push((beside(KEY_FILE), issued.key, SECRET));
    }
    write_all(&files)?;
    make_directory(&beside(DATA_DIR))?;
    let Credentials { admin, app, user } = drawn;
    let text = format!(
        "wrote   {file}, and next to it {CA_FILE}, {CERTIFICATE_FILE}, {KEY_FILE}\n\
         admin   {admin}   (full access)\n\
         app     {app}   (publish, consume and create topics)\n\
         user    {USER} {password}   (full access over HTTP and AMQP: curl --cacert {CA_FILE} --user {USER})\n\
         names   {names}   (in the certificate; add more with --name HOST_OR_IP)\n\
         \n\
         Save the tokens and the password now: the file stores only their hashes.\n\
         Give {CA_FILE} to clients, and keep {KEY_FILE} private.\n\
         \n\
         \x20 mortarmq serve --config {config}\n\
         \x20 export MORTARMQ_TLS_CA={ca} MORTARMQ_TOKEN={app} MORTARMQ_URL=https://127.0.0.1:7191 NODE_EXTRA_CA_CERTS={ca}\n\
         \x20 mortarmq topics create orders && mortarmq pub orders hello\n\
         \x20 MORTARMQ_TOKEN={admin} mortarmq balance\n",
        file = args.file.display(),
        admin = admin.token,
        app = app.token,
        password = user.password,
        names = names.join(", "),
        config = shell_word(&args.file),
        ca = shell_word(&absolute(beside(CA_FILE))),
    );
    std::io::stdout().write_all(text.as_bytes()).map_err(Failure::from_stdout)
}

/// The IP addresses that a node listens on.
struct Listen<'a> {
    /// For clients and other nodes.
    public: &'a str,
    admin: &'a str,
}

impl Listen<'_> {
    const ALONE: Self = Self { public: "0.0.0.0", admin: "127.0.0.1" };
}

/// A path for a printed command, which may be run in any directory.
fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

/// Writes all files or none: a partial set is useless and would block the next attempt.
fn write_all(files: &[(PathBuf, String, u32)]) -> Result<(), Failure> {
    for (index, (path, text, mode)) in files.iter().enumerate() {
        let result = write_new(path, text, *mode);
        if result.is_err() {
            for (written, _, _) in &files[..index] {
                // If the removal fails, the next attempt reports the file.
                let _ = std::fs::remove_file(written);
            }
            return result;
        }
    }
    Ok(())
}

/// Creates a file. Never overwrites one, because it may hold tokens or keys that are in use.
fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let mut file = opened.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failure::local(
            format!("{} already exists and was not changed", path.display()),
            "use another directory, or add a token to the existing file: mortarmq hash-token NAME --produce TOPIC",
        ),
        _ => cannot_write(path, &error),
    })?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        let _ = std::fs::remove_file(path);
        cannot_write(path, &error)
    })
}

/// Creates a directory that only its owner can read, unless it exists.
fn make_directory(path: &Path) -> Result<(), Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| {
        Failure::local(format!("cannot create {}: {error}", path.display()), "choose a file in a writable directory")
    })
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::local(format!("cannot write {}: {error}", path.display()), "choose a file in a writable directory")
}

/// The text of the configuration file. `more` is inserted after the TLS keys.
fn configuration(drawn: &Credentials, listen: &Listen<'_>, more: &str) -> String {
    format!(
        "# MortarMQ node configuration. Validate it with: mortarmq config check FILE\n\
         # For all keys and their defaults, see: mortarmq serve --help\n\
         # Relative paths start at the directory of this file.\n\
         \n\
         # Directory for all of the node's data. The node does not start without it.\n\
         data_dir = \"./{DATA_DIR}\"\n\
         \n\
         # Address for wire protocol clients.\n\
         listen_client = \"{any}:7188\"\n\
         \n\
         # Address for HTTP clients.\n\
         listen_http = \"{any}:7191\"\n\
         \n\
         # Address for AMQP (RabbitMQ) clients, if you have any.\n\
         # listen_amqp = \"{any}:5671\"\n\
         \n\
         # Address for the admin API, metrics and health checks. 127.0.0.1 allows only this machine.\n\
         listen_admin = \"{admin_ip}:7190\"\n\
         \n\
         # These listeners require TLS. Clients need the CA certificate, {CA_FILE}.\n\
         tls_cert = \"{CERTIFICATE_FILE}\"\n\
         tls_key = \"{KEY_FILE}\"\n\
         \n\
         {more}\
         # Access tokens. Generate an entry with: mortarmq hash-token NAME --produce TOPIC --consume TOPIC\n\
         tokens = [\n\
         \x20 {admin},\n\
         \x20 {app},\n\
         ]\n\
         \n\
         # HTTP Basic users. Generate an entry with: mortarmq hash-password NAME --consume TOPIC\n\
         users = [\n\
         \x20 {user},\n\
         ]\n",
        any = listen.public,
        admin_ip = listen.admin,
        admin = drawn.admin.line.toml(),
        app = drawn.app.line.toml(),
        user = drawn.user.line.toml(),
    )
}

const DATA_DIR: &str = "data";
/// The name of the root user.
const USER: &str = "admin";
const PUBLIC: u32 = 0o644;
const SECRET: u32 = 0o600;
