//! `outbox`: publishes the rows of a PostgreSQL table.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use mortarmq_outbox::{Database, DatabaseError, Relay, SetupError, StartError, Status, Table, UrlError};
use mortarmq_transport::Roots;

use crate::admin::{Admin, AdminArgs};
use crate::errors::{Failure, chain, unless_pipe_closed};
use crate::output::{Cell, RowArgs, Rows, note};
use crate::session::{self, Stop};
use crate::values::period;

/// Publish messages that commit with a PostgreSQL transaction
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq outbox schema | psql shop\n  \
    MORTARMQ_OUTBOX_URL=postgres://relay@localhost/shop mortarmq outbox relay")]
pub(crate) enum Command {
    /// Print the SQL that creates the outbox table
    #[command(
        after_help = "Examples:\n  mortarmq outbox schema | psql shop\n  mortarmq outbox schema --table shop.outbox"
    )]
    Schema(TableArg),
    /// Publish the table's rows, and delete each once the broker has confirmed it
    ///
    /// MORTARMQ_OUTBOX_URL names the database. Several relays may serve one table. A relay outlasts outages of the database and the
    /// broker, and finishes its batch on SIGTERM. It exits with 1 if the table or a credential is wrong at its start.
    #[command(after_help = "Examples:\n  MORTARMQ_OUTBOX_URL=postgres://relay@localhost/shop mortarmq outbox relay")]
    Relay(RelayArgs),
    /// Show the rows that wait in the table
    ///
    /// MORTARMQ_OUTBOX_URL names the database. Columns: topic, waiting, oldest_ms, failed, and the error_id and error of the first
    /// failed row. Exits with 1 if a row has failed or is too old, or if the table cannot be read whole.
    #[command(after_help = "Examples:\n  mortarmq outbox status\n  mortarmq outbox status --max-age 5m --json")]
    Status(StatusArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct TableArg {
    /// Name of the table, optionally as SCHEMA.NAME; case-sensitive
    #[arg(long, default_value = Table::DEFAULT, value_name = "NAME")]
    table: Table,
}

#[derive(Debug, clap::Args)]
struct DatabaseArgs {
    #[command(flatten)]
    name: TableArg,
    /// Use TLS to the database, and trust only the CAs or certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE", value_parser = mortarmq_text::path::expand)]
    postgres_ca: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RelayArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// How often an idle relay looks for rows
    #[arg(long, default_value = "100ms", value_name = "DURATION", value_parser = period)]
    poll: Duration,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Fail if a row has waited longer than this
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = period)]
    max_age: Duration,
    #[command(flatten)]
    rows: RowArgs,
}

/// Refuses an `outbox` command line that has the database's address. This precedes parsing, whose errors would quote the password.
pub(crate) fn check_arguments(words: &[OsString]) -> Result<(), Failure> {
    let is_address = |word: &OsString| {
        let word = word.to_string_lossy();
        word.contains("password=") || word.split_once("://").is_some_and(|(scheme, _)| scheme.contains("postgres"))
    };
    if words.get(1).is_some_and(|word| word == "outbox") && words.iter().any(is_address) {
        return Err(Failure::arguments(
            "the database's URL cannot be an argument, which other users can read",
            URL_REMEDY,
        ));
    }
    Ok(())
}

/// Runs the subcommand.
pub(crate) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Schema(TableArg { table }) => {
            std::io::stdout().write_all(table.definition().as_bytes()).map_err(Failure::from_stdout)
        }
        Command::Relay(args) => relay(args),
        Command::Status(args) => status(&args),
    }
}

fn relay(args: RelayArgs) -> Result<(), Failure> {
    let database = args.database.parse()?;
    let admin = Admin::new(&args.admin)?;
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false).with_ansi(false).init();

    let result = session::block_on(async {
        let mut stop = Stop::new()?;
        let (sender, stopped) = std::sync::mpsc::channel();
        tokio::spawn(async move {
            stop.wanted().await;
            drop(sender);
        });

        // On a thread of its own, the relay's requests are not interrupted by the signal.
        let relay = move || Relay::new(&database, &args.database.name.table, &admin, args.poll).run(&stopped);
        Ok(tokio::task::spawn_blocking(relay).await.expect("the relay does not panic"))
    })?;

    result.map_err(|error| match error {
        StartError::Database(error) => database_failure(&error),
        StartError::Broker(error) => {
            Failure::local(error.text, "pass a token with the produce grant: --token TOKEN or MORTARMQ_TOKEN")
        }
    })
}

fn status(args: &StatusArgs) -> Result<(), Failure> {
    let status = mortarmq_outbox::status(&args.database.parse()?, &args.database.name.table);
    let Status { topics, lag } = status.map_err(|error| database_failure(&error))?;

    let mut rows = Rows::listed(COLUMNS, args.rows).even_if_unread();
    for topic in &topics {
        rows.push(vec![
            Cell::Text(topic.topic.clone()),
            Cell::Number(topic.waiting),
            Cell::Number(u64::try_from(topic.oldest_age.as_millis()).unwrap_or(u64::MAX)),
            Cell::Number(topic.failed),
            topic.first_error.as_ref().map_or(Cell::Absent, |(id, _)| Cell::Signed(*id)),
            Cell::text(topic.first_error.as_ref().map(|(_, error)| error.as_str())),
        ])?;
    }
    unless_pipe_closed(rows.finish())?;

    if topics.iter().any(|topic| topic.failed > 0) {
        return Err(Failure::local(
            "some rows have failed",
            "fix the topic, or correct the row and clear its retry_at",
        ));
    }
    if topics.iter().any(|topic| topic.oldest_age > args.max_age) {
        let what = format!("a row has waited for more than {}", humantime::format_duration(args.max_age));
        return Err(Failure::local(what, "check that a relay runs, and read its log"));
    }
    if lag > args.max_age {
        let what = "the database is a standby that is behind its primary, where rows may wait";
        return Err(Failure::local(what, "name the primary in MORTARMQ_OUTBOX_URL"));
    }
    if topics.is_empty() {
        note("the outbox is empty");
    }
    Ok(())
}

impl DatabaseArgs {
    fn parse(&self) -> Result<Database, Failure> {
        let Ok(url) = std::env::var(URL_VARIABLE) else {
            return Err(Failure::arguments(format!("{URL_VARIABLE} is not set, or is not UTF-8"), URL_REMEDY));
        };

        let database = Database::new(&url, self.postgres_ca.as_deref().map(Roots::from)).map_err(|error| {
            let remedy = match error {
                UrlError::Ca(_) => CERTIFICATE_REMEDY,
                UrlError::ClientCertificate(_) | UrlError::ClientKey { .. } => {
                    "name the certificate in sslcert, its key in sslkey, and the key's password in sslpassword"
                }
                UrlError::Revocations(_) => REVOCATION_REMEDY,
                UrlError::NoService | UrlError::ServiceFile { .. } => {
                    "define the service in ~/.pg_service.conf, or in a file that PGSERVICEFILE names"
                }
                UrlError::Unsupported { remedy, .. } => remedy,
                UrlError::UnusedCa => "name a host in MORTARMQ_OUTBOX_URL, and remove its sslmode",
                UrlError::Scheme | UrlError::Ambiguous | UrlError::Invalid | UrlError::Parameter(_) => URL_REMEDY,
            };
            Failure::arguments(chain(&error), remedy)
        })?;

        if let names @ [_, ..] = database.unused_parameters() {
            note(format!("these parameters of {URL_VARIABLE} have no effect: {}", names.join(", ")));
        }
        for error in database.unused_files() {
            note(format!("a file in ~/.postgresql has no effect: {}", chain(error)));
        }
        Ok(database)
    }
}

fn database_failure(error: &DatabaseError) -> Failure {
    let remedy = match error.setup_error() {
        Some(SetupError::Url) => "check the user, the password and the database in MORTARMQ_OUTBOX_URL",
        Some(SetupError::NoTls) => {
            "set ssl = on in the database; the reference of the outbox lists when TLS is required"
        }
        Some(SetupError::Certificate) => CERTIFICATE_REMEDY,
        Some(SetupError::CertificateName) => {
            "use a host name that the certificate has; or, with a file of CAs, set sslmode=verify-ca in the URL"
        }
        Some(SetupError::InvalidCertificate) => {
            "give the database a new certificate, or renew the CA if the error names one"
        }
        Some(SetupError::RevocationList) => REVOCATION_REMEDY,
        Some(SetupError::Handshake) => {
            "check sslcert against the database's ssl_ca_file, and that the database allows the URL's TLS versions \
            and has a key that is RSA of at least 2,048 bits, ECDSA on P-256 or P-384, or Ed25519"
        }
        Some(SetupError::Method) => {
            "use scram-sha-256 for this user in pg_hba.conf, and allow it if the URL has require_auth"
        }
        Some(SetupError::Peer) => "check the socket's directory, and the user in requirepeer",
        Some(SetupError::RowSecurity) => {
            "let the user see all rows: CREATE POLICY relay ON the table TO the user USING (true), with no restrictive policy"
        }
        Some(SetupError::Table) => "create the table as `mortarmq outbox schema` prints it, or name it with --table",
        Some(SetupError::Privilege) => {
            "grant SELECT, UPDATE and DELETE on the table to the user of MORTARMQ_OUTBOX_URL"
        }
        None => "check that the database runs at the address in MORTARMQ_OUTBOX_URL",
    };
    Failure::local(format!("cannot use the outbox: {error}"), remedy)
}

const URL_VARIABLE: &str = "MORTARMQ_OUTBOX_URL";
const URL_REMEDY: &str = "set MORTARMQ_OUTBOX_URL to postgres://USER:PASSWORD@HOST:PORT/DATABASE";
const CERTIFICATE_REMEDY: &str = "copy the certificate of the database's CA, or the database's own (its ssl_cert_file), \
    to a PEM file; add sslrootcert=FILE to the URL, or pass --postgres-ca FILE, which overrides that";
const REVOCATION_REMEDY: &str = "put a current PEM list of each CA in the chain into the file in sslcrl \
    (by default ~/.postgresql/root.crl), or into sslcrldir and run `openssl rehash` there";
const COLUMNS: &[&str] = &["topic", "waiting", "oldest_ms", "failed", "error_id", "error"];
