//! The settings of the database, from a URL as libpq reads it.
//!
//! `url` splits the URL, `environment` completes it, and `hosts` finds its addresses. A `connection` opens a `socket` to each in turn,
//! starts `tls`, and watches the `login`. The `verifier` has OpenSSL check the server's certificate against `trust` and `crl`.

mod connection;
mod crl;
mod environment;
mod error;
mod hosts;
mod login;
mod socket;
mod tls;
mod trust;
mod url;
mod verifier;

use std::path::{Path, PathBuf};

use mortarmq_transport::Roots;
use nix::unistd::{Uid, User};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslNegotiation};

pub(crate) use connection::{Access, Connection};
use crl::CrlFiles;
pub use error::{DatabaseError, Refusal, SetupError};
use hosts::{Address, Host};
use login::Rules;
use socket::SocketOptions;
use tls::Tls;
use trust::{NameCheck, Trust};
use url::Parameters;
pub use url::UrlError;
use verifier::Verifier;

/// The settings for connecting to PostgreSQL. It has no `Debug`, because it holds the password.
pub struct Database {
    /// The driver's settings, without any host.
    config: Config,
    hosts: Vec<Host>,
    socket: SocketOptions,
    security: Security,
    rules: Rules,
    /// `None` if `config` has the password.
    password_file: Option<PathBuf>,
    is_target: Target,
    unused_parameters: Vec<String>,
    unused_files: Vec<UrlError>,
}

/// Whether a connection over TCP has TLS. A Unix socket never does.
enum Security {
    Off,
    /// Only if the server demands it. The certificate is not verified, because no TLS would be accepted as well.
    Allowed(Tls),
    Required(Tls),
}

/// The values of `sslmode`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Whether a server may be used, given whether it is a standby and whether it is read-only.
type Target = fn(bool, bool) -> bool;

impl Database {
    /// Parses a URL. `roots` requires TLS, and replaces both `sslrootcert` and the system's CAs.
    ///
    /// # Errors
    /// If the URL is invalid, or a file that it names cannot be loaded.
    pub fn new(url: &str, roots: Option<Roots>) -> Result<Self, UrlError> {
        let mut parameters = Parameters::parse(url)?;
        environment::complete(&mut parameters)?;

        let hosts = Host::take_all(&mut parameters)?;
        let config = take_config(&mut parameters)?;
        let password_file = match config.get_password() {
            Some(_) => None,
            None => parameters.take_file_or("passfile", ".pgpass")?,
        };
        let mut unused_files = Vec::new();
        Ok(Self {
            socket: SocketOptions::take(&mut parameters)?,
            rules: Rules::take(&mut parameters)?,
            security: Security::take(&mut parameters, &config, &hosts, roots, &mut unused_files)?,
            is_target: parameters.choice("target_session_attrs", &TARGETS)?.unwrap_or(|_, _| true),
            unused_parameters: parameters.into_unused()?,
            unused_files,
            password_file,
            config,
            hosts,
        })
    }

    /// The names of the URL's parameters that have no effect.
    #[must_use]
    pub fn unused_parameters(&self) -> &[String] {
        &self.unused_parameters
    }

    /// Why files in `~/.postgresql` cannot be used. They may be meant for another server, so they stop no URL that does not name them.
    #[must_use]
    pub fn unused_files(&self) -> &[UrlError] {
        &self.unused_files
    }

    /// Reads the password file, which may have changed since the last login. As in libpq, a file that cannot be read has no password.
    fn password_from_file(&self, address: &Address<'_>) -> Option<Vec<u8>> {
        let text = environment::read(self.password_file.as_ref()?).ok()?;
        let user =
            self.config.get_user().map(str::to_owned).or_else(|| Some(User::from_uid(Uid::effective()).ok()??.name))?;
        let (host, port) = address.in_password_file();
        environment::find_password(&text, [host, &port, self.config.get_dbname().unwrap_or(&user), &user])
    }
}

impl Security {
    /// Unlike libpq, this verifies the certificate wherever it requires TLS, and requires TLS by default unless all hosts are local.
    fn take(
        parameters: &mut Parameters,
        config: &Config,
        hosts: &[Host],
        roots: Option<Roots>,
        unused_files: &mut Vec<UrlError>,
    ) -> Result<Self, UrlError> {
        if !parameters.has("sslmode") && parameters.take("requiressl")?.is_some_and(|value| value.starts_with('1')) {
            parameters.fill("sslmode", b"require".to_vec());
        }
        let mode = parameters.choice("sslmode", &MODES)?.unwrap_or(Mode::Prefer);
        if mode == Mode::Disable || hosts.iter().all(Host::is_socket) {
            return if roots.is_some() { Err(UrlError::UnusedCa) } else { Ok(Self::Off) };
        }

        let own_roots = match roots {
            Some(_) => None,
            None if mode >= Mode::VerifyCa => parameters.take("sslrootcert")?,
            None => parameters.take_file("sslrootcert")?,
        };
        let name_check = match mode {
            Mode::VerifyFull => NameCheck::Always,
            Mode::VerifyCa => NameCheck::Never,
            // A URL that names its CAs is meant for libpq, which checks the name only in the mode `verify-full`.
            _ if own_roots.is_some() => NameCheck::Never,
            _ => NameCheck::UnlessPinned,
        };
        let has_flag = roots.is_some();
        let roots = roots.or(own_roots.map(|file| Roots::from(Path::new(&file))));
        let crls = CrlFiles::take(parameters)?;

        let is_required = roots.is_some()
            || crls.is_some()
            || mode >= Mode::Require
            || (mode == Mode::Prefer && !hosts.iter().all(Host::is_local))
            || config.get_channel_binding() == ChannelBinding::Require
            || config.get_ssl_negotiation() == SslNegotiation::Direct;
        if !is_required {
            return Tls::new(Verifier::new(None), parameters, unused_files).map(Self::Allowed);
        }

        let at_home = environment::home_file(".postgresql/root.crt").map(Roots::File);
        let trust_only = |roots: &Roots, crls| Trust::new(roots, name_check, crls).map(|trust| vec![trust]);
        let trusts = match (roots, at_home) {
            // A URL that names neither CAs nor lists trusts the system's CAs, whatever the home directory holds.
            (None, Some(file)) if crls.is_none() => {
                Trust::new(&file, name_check, CrlFiles::at_home()).map(Trust::and_system).or_else(|fault| {
                    unused_files.push(UrlError::Ca(fault));
                    trust_only(&Roots::System, None)
                })
            }
            (Some(file @ Roots::File(_)), _) if !has_flag => trust_only(&file, crls.or_else(CrlFiles::at_home)),
            (roots, at_home) => trust_only(&roots.or(at_home).unwrap_or(Roots::System), crls),
        };
        Tls::new(Verifier::new(Some(trusts.map_err(UrlError::Ca)?)), parameters, unused_files).map(Self::Required)
    }
}

/// Takes the parameters that the driver handles.
fn take_config(parameters: &mut Parameters) -> Result<Config, UrlError> {
    let mut config = Config::new();
    if let Some(user) = parameters.take("user")? {
        config.user(user);
    }
    if let Some(password) = parameters.take_bytes("password") {
        config.password(password);
    }
    if let Some(name) = parameters.take("dbname")? {
        config.dbname(name);
    }
    if let Some(options) = parameters.take("options")? {
        config.options(options);
    }

    let name = parameters.take("application_name")?.or(parameters.take("fallback_application_name")?);
    config.application_name(name.as_deref().unwrap_or("mortarmq outbox"));
    config.channel_binding(parameters.choice("channel_binding", &BINDINGS)?.unwrap_or(ChannelBinding::Prefer));
    config.ssl_negotiation(parameters.choice("sslnegotiation", &NEGOTIATIONS)?.unwrap_or(SslNegotiation::Postgres));
    Ok(config)
}

const BINDINGS: [(&str, ChannelBinding); 3] =
    [("disable", ChannelBinding::Disable), ("prefer", ChannelBinding::Prefer), ("require", ChannelBinding::Require)];
const NEGOTIATIONS: [(&str, SslNegotiation); 2] =
    [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
const MODES: [(&str, Mode); 6] = [
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];
const TARGETS: [(&str, Target); 6] = [
    ("any", |_, _| true),
    ("prefer-standby", |_, _| true),
    ("primary", |is_standby, _| !is_standby),
    ("standby", |is_standby, _| is_standby),
    ("read-write", |_, is_read_only| !is_read_only),
    ("read-only", |_, is_read_only| is_read_only),
];

#[cfg(test)]
mod tests {
    use mortarmq_transport::Roots;

    use super::{Database, Security, UrlError};

    #[test]
    fn only_a_local_host_goes_without_tls_by_default() {
        for (rest, expected) in [
            ("localhost/shop", false),
            ("u:p@127.0.0.1:1/shop", false),
            ("[::1]/shop", false),
            ("u@/shop?host=/run/db", false),
            ("u@%2Frun%2Fdb/shop?sslmode=require", false),
            ("db.example/shop?sslmode=disable", false),
            ("db.example/shop?sslmode=allow", false),
            ("db.example/shop", true),
            ("db.example/shop?sslmode=prefer", true),
            ("localhost,db.example/shop", true),
            ("localhost/shop?hostaddr=192.0.2.1", true),
            ("localhost/shop?sslmode=require", true),
            ("localhost/shop?ssl=true", true),
            ("localhost/shop?sslrootcert=system", true),
            ("localhost/shop?application_name=a&sslmode=verify-full", true),
            ("localhost/shop?channel_binding=require", true),
        ] {
            let is_required = match Database::new(&format!("postgres://{rest}"), None) {
                Ok(database) => matches!(database.security, Security::Required(_)),
                // This machine has no CAs, and only TLS needs them.
                Err(UrlError::Ca(_)) => true,
                Err(error) => panic!("{rest}: {error}"),
            };
            assert_eq!(is_required, expected, "{rest}");
        }
    }

    #[test]
    fn no_error_quotes_the_password() {
        for (url, expected) in [
            ("host=db password=horse", "must start with"),
            ("postgres://u:a@horse@db/shop", "ambiguous"),
            ("postgres://u:a/horse@db/shop", "ambiguous"),
            ("postgres://db?password=a@horse", "ambiguous"),
            ("postgres://u:horse/shop", "invalid port"),
            ("postgres://localhost/shop?password=a&horse=b", "unknown"),
            ("postgres://localhost:1/a?horse=b@db/shop", "unknown"),
            ("postgres://u:a?horse/shop", "invalid port"),
            ("postgres://u:horse@localhost/shop?port=1&schema=public", r#""schema" is unknown"#),
            ("postgres://u:horse@localhost/shop?sslmode=horse", r#""sslmode" is unknown"#),
            ("postgres://u:horse@a,b/shop?port=1,2,3", "invalid port"),
        ] {
            let error = Database::new(url, None).err().expect(url);
            let text = format!("{} {error:?}", mortarmq_util::error_chain(&error));
            assert!(text.contains(expected) && !text.contains("horse"), "{url}: {text}");
        }
    }

    #[test]
    fn credentials_end_where_libpq_ends_them() {
        for (rest, user, password) in [
            ("u:a?b:c%2F%ff@localhost/shop", "u", &b"a?b:c/\xff"[..]),
            ("localhost/shop?user=u@server&password=p", "u@server", b"p"),
        ] {
            let config = Database::new(&format!("postgres://{rest}"), None).unwrap().config;
            assert_eq!((config.get_user(), config.get_password()), (Some(user), Some(password)), "{rest}");
        }
    }

    #[test]
    fn a_ca_is_never_ignored() {
        let roots = || Some(Roots::Pem(b"no certificate".to_vec()));
        assert!(matches!(Database::new("postgres://localhost?sslmode=disable", roots()), Err(UrlError::UnusedCa)));
        assert!(matches!(Database::new("postgres://?host=/run/db", roots()), Err(UrlError::UnusedCa)));
        assert!(matches!(Database::new("postgres://localhost", roots()), Err(UrlError::Ca(_))));
    }
}
