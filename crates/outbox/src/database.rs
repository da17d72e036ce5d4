//! The address of the database, its credentials, and whether it needs TLS.

use std::net::IpAddr;
use std::time::Duration;

use mortarmq_transport::{FileFault, Roots};
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslMode, SslNegotiation};

use crate::tls::Tls;

/// The settings for connecting to PostgreSQL. It has no `Debug`, because it holds the password.
pub struct Database {
    pub(crate) config: Config,
    /// `None` for a connection without TLS.
    pub(crate) tls: Option<Tls>,
}

/// The reason why a URL cannot be used. No message quotes the URL, because any part of a malformed one may be the password.
#[derive(Debug, thiserror::Error)]
pub enum UrlError {
    /// The text is not a URL of PostgreSQL.
    #[error("the URL must start with postgres:// or postgresql://")]
    Scheme,
    /// The end of the credentials is ambiguous.
    #[error("the URL has an ambiguous @, / or ?; inside a name or a password, write them as %40, %2F and %3F")]
    Ambiguous,
    /// The driver cannot parse the URL.
    #[error("the URL has an invalid port, or a parameter that is unknown or has an invalid value")]
    Invalid,
    /// The driver rejects a parameter with this name, which cannot be a part of the password.
    #[error("the URL's parameter {0:?} is unknown, or has an invalid value")]
    Parameter(String),
    /// The URL names the CAs as libpq does.
    #[error("the URL has the parameter sslrootcert; pass that file as --postgres-ca instead")]
    RootCertificate,
    /// The URL names no server.
    #[error("the URL has no host; for a Unix socket, add ?host=DIRECTORY")]
    NoHost,
    /// CAs are given for a connection without TLS.
    #[error("the URL says sslmode=disable, so --postgres-ca would have no effect")]
    UnusedCa,
    /// The CAs cannot be loaded.
    #[error("cannot load the CAs for the database's certificate")]
    Ca(#[source] FileFault),
}

impl Database {
    /// Parses a URL. TLS is always verified, against `roots` or else the system's CAs. It is off if the URL says
    /// `sslmode=disable`, or if every host is local and nothing asks for it.
    ///
    /// # Errors
    /// If the URL is invalid, or the CAs cannot be loaded.
    pub fn new(url: &str, roots: Option<Roots>) -> Result<Self, UrlError> {
        let mut config = parse(url)?;
        if config.get_ssl_mode() == SslMode::Disable && roots.is_some() {
            return Err(UrlError::UnusedCa);
        }

        let mut tls = None;
        if roots.is_some() || needs_tls(&config) {
            tls = Some(Tls::new(&roots.unwrap_or(Roots::System)).map_err(UrlError::Ca)?);
        }
        config.ssl_mode(if tls.is_some() { SslMode::Require } else { SslMode::Disable });

        if config.get_application_name().is_none() {
            config.application_name("mortarmq outbox");
        }
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        Ok(Self { config, tls })
    }

    /// The time that trying all hosts may take.
    pub(crate) fn connect_timeout(&self) -> Duration {
        let hosts = self.config.get_hosts().len().max(self.config.get_hostaddrs().len());
        let each = self.config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
        each.saturating_mul(u32::try_from(hosts).unwrap_or(u32::MAX))
    }
}

fn parse(url: &str) -> Result<Config, UrlError> {
    let url = url.trim();
    let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://")).ok_or(UrlError::Scheme)?;
    // The driver splits at the first `@`. It would send the rest of a password to the resolver, as a host name.
    if let Some((credentials, address)) = rest.split_once('@')
        && (credentials.contains(['/', '?']) || address.contains('@'))
    {
        return Err(UrlError::Ambiguous);
    }

    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let mut parameters = Vec::new();
    for parameter in query.split('&') {
        if parameter.starts_with("sslrootcert=") {
            return Err(UrlError::RootCertificate);
        }
        // The driver leaves verification to `Tls`, and so does not know these modes.
        let is_verifying = matches!(parameter, "sslmode=verify-full" | "sslmode=verify-ca");
        parameters.push(if is_verifying { "sslmode=require" } else { parameter });
    }

    let parse_with = |parameters: &[&str]| format!("{base}?{}", parameters.join("&")).parse::<Config>();
    let config = parse_with(&parameters).map_err(|_| {
        // A parameter after `password` may be the rest of a password that has a `&`.
        let mut harmless = parameters.iter().take_while(|parameter| !parameter.starts_with("password="));
        match harmless.find(|parameter| parse_with(&[parameter]).is_err()).and_then(|it| it.split('=').next()) {
            Some(name) if parse_with(&[]).is_ok() => UrlError::Parameter(name.to_owned()),
            Some(_) | None => UrlError::Invalid,
        }
    })?;
    let has_host = config.get_hosts().iter().any(|host| *host != Host::Tcp(String::new()));
    if !has_host && config.get_hostaddrs().is_empty() {
        return Err(UrlError::NoHost);
    }
    Ok(config)
}

fn needs_tls(config: &Config) -> bool {
    let is_requested = config.get_ssl_mode() == SslMode::Require
        || config.get_channel_binding() == ChannelBinding::Require
        || config.get_ssl_negotiation() == SslNegotiation::Direct;
    let is_local = config.get_hosts().iter().all(is_local) && config.get_hostaddrs().iter().all(IpAddr::is_loopback);
    config.get_ssl_mode() != SslMode::Disable && (is_requested || !is_local)
}

fn is_local(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()),
        Host::Unix(_) => true,
    }
}

/// The time for one host, unless the URL has `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use mortarmq_transport::Roots;

    use super::{Database, UrlError, needs_tls, parse};

    #[test]
    fn only_a_local_host_goes_without_tls_by_default() {
        for (rest, expected) in [
            ("localhost/shop", false),
            ("u:p@127.0.0.1:1/shop", false),
            ("[::1]/shop", false),
            ("u@/shop?host=/run/db", false),
            ("db.example/shop?sslmode=disable", false),
            ("db.example/shop", true),
            ("db.example/shop?sslmode=prefer", true),
            ("localhost,db.example/shop", true),
            ("localhost/shop?hostaddr=192.0.2.1", true),
            ("localhost/shop?sslmode=require", true),
            ("localhost/shop?application_name=a&sslmode=verify-full", true),
            ("localhost/shop?channel_binding=require", true),
        ] {
            assert_eq!(needs_tls(&parse(&format!("postgres://{rest}")).unwrap()), expected, "{rest}");
        }
    }

    #[test]
    fn no_error_quotes_the_password() {
        for (url, expected) in [
            ("host=db password=horse", "must start with"),
            ("postgres://u:a@horse@db/shop", "ambiguous"),
            ("postgres://u:a/horse@db/shop", "ambiguous"),
            ("postgres://db/shop?user=a@b&password=horse", "ambiguous"),
            ("postgres://u:horse/shop", "invalid port"),
            ("postgres://db/shop?password=a&horse=b", "unknown"),
            ("postgres://u:a?horse/shop", "invalid port"),
            ("postgres://u:horse@db/shop?port=1&schema=public", r#""schema" is unknown"#),
            ("postgres://u:horse@db/shop?sslrootcert=ca.pem", "--postgres-ca"),
            ("postgres://u:horse@/shop", "no host"),
            ("postgres://u:horse@:5432/shop", "no host"),
        ] {
            let error = parse(url).unwrap_err();
            let text = format!("{} {error:?}", mortarmq_util::error_chain(&error));
            assert!(text.contains(expected) && !text.contains("horse"), "{url}: {text}");
        }
    }

    #[test]
    fn a_ca_is_never_ignored() {
        let roots = || Some(Roots::Pem(b"no certificate".to_vec()));
        assert!(matches!(Database::new("postgres://localhost?sslmode=disable", roots()), Err(UrlError::UnusedCa)));
        assert!(matches!(Database::new("postgres://localhost", roots()), Err(UrlError::Ca(_))));
    }
}
