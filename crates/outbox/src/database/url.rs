//! Splits a URL into its parameters, as libpq does.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mortarmq_transport::FileFault;
use percent_encoding::percent_decode_str;

use super::environment;

/// The settings of a URL under libpq's names, including its user, hosts and database. It has no `Debug`, because it holds the password.
pub(super) struct Parameters {
    values: BTreeMap<String, Vec<u8>>,
    /// Whether a name may be a part of a password that was not percent-encoded.
    may_be_misread: bool,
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
    /// A part of the URL cannot be used, and cannot be named either.
    #[error("the URL has an invalid port, or a parameter that is unknown or has an invalid value")]
    Invalid,
    /// The parameter with this name, which cannot be a part of the password, cannot be used.
    #[error("the URL's parameter {0:?} is unknown, or has a value that is not supported")]
    Parameter(String),
    /// The parameter demands something that the relay cannot do.
    #[error("the value of the parameter {name} is not supported")]
    Unsupported {
        /// The parameter.
        name: &'static str,
        /// What to use instead.
        remedy: &'static str,
    },
    /// No service file has the service.
    #[error("no service file defines the service that the URL or PGSERVICE names")]
    NoService,
    /// A service file cannot be read or parsed.
    #[error("cannot use the service file {}", .file.display())]
    ServiceFile {
        /// The file.
        file: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The revocation lists cannot be loaded.
    #[error("cannot load the revocation lists of sslcrl or sslcrldir")]
    Revocations(#[source] io::Error),
    /// CAs are given for a connection without TLS.
    #[error("the URL has sslmode=disable or only Unix sockets, so --postgres-ca would have no effect")]
    UnusedCa,
    /// The CAs cannot be loaded.
    #[error("cannot load the CAs for the database's certificate")]
    Ca(#[source] FileFault),
    /// The file of `sslcert` cannot be loaded.
    #[error("cannot load the client certificate")]
    ClientCertificate(#[source] FileFault),
    /// The file of `sslkey` cannot be loaded.
    #[error("cannot load the client certificate's key from {}", .file.display())]
    ClientKey {
        /// The file.
        file: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

impl Parameters {
    /// Parses `postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?NAME=VALUE&NAME=VALUE`, of which each part is optional.
    /// A later value replaces an earlier one, except that the query can list its hosts one by one.
    pub(super) fn parse(url: &str) -> Result<Self, UrlError> {
        let url = url.trim();
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.ok_or(UrlError::Scheme)?;
        let (credentials, rest) = rest.split_once('@').filter(|(start, _)| !start.contains('/')).unwrap_or(("", rest));
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        // The rest of a password would go to the resolver as a host name, or into an error as the database's name.
        if address.contains('@') || (credentials.contains('?') && !address.contains('/')) {
            return Err(UrlError::Ambiguous);
        }

        let may_be_misread = query.contains('@') || query.contains("password=");
        let mut parameters = Self { values: BTreeMap::new(), may_be_misread };
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (authority, database) = address.split_once('/').unwrap_or((address, ""));
        let (hosts, ports): (Vec<&str>, Vec<&str>) = authority.split(',').map(split_port).unzip();
        for (name, value) in [("user", user), ("password", password), ("dbname", database)] {
            parameters.set(name, value);
        }
        parameters.set("host", &hosts.join(","));
        parameters.set("port", &ports.join(","));

        let mut lists: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=').ok_or(UrlError::Invalid)? {
                ("ssl", "true") | ("requiressl", "1") => parameters.set("sslmode", "require"),
                (name @ ("host" | "hostaddr" | "port"), value) => lists.entry(name).or_default().push(value),
                (name, value) => parameters.set(&percent_decode_str(name).decode_utf8_lossy(), value),
            }
        }
        for (name, values) in lists {
            parameters.set(name, &values.join(","));
        }
        Ok(parameters)
    }

    /// Whether a parameter has a value. An empty value is none.
    pub(super) fn has(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(|value| !value.is_empty())
    }

    pub(super) fn has_value(&self, name: &str, value: &str) -> bool {
        self.values.get(name).is_some_and(|actual| actual.eq_ignore_ascii_case(value.as_bytes()))
    }

    /// Sets a parameter unless it has a value.
    pub(super) fn fill(&mut self, name: &str, value: Vec<u8>) {
        if !self.has(name) {
            self.values.insert(name.to_owned(), value);
        }
    }

    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// Removes a parameter and returns its value. An empty value is none.
    pub(super) fn take(&mut self, name: &str) -> Result<Option<String>, UrlError> {
        self.take_bytes(name).map(String::from_utf8).transpose().map_err(|_| UrlError::Parameter(name.to_owned()))
    }

    /// As [`Self::take`] for the name of a file. If that does not exist, the parameter stays, because libpq then ignores it.
    pub(super) fn take_file(&mut self, name: &str) -> Result<Option<String>, UrlError> {
        let exists =
            |value: &Vec<u8>| value == b"system" || str::from_utf8(value).is_ok_and(|file| Path::new(file).exists());
        if self.values.get(name).is_some_and(exists) { self.take(name) } else { Ok(None) }
    }

    /// As [`Self::take_file`], but without the parameter, returns a file in the home directory if that exists.
    pub(super) fn take_file_or(&mut self, name: &str, at_home: &str) -> Result<Option<PathBuf>, UrlError> {
        if self.has(name) { Ok(self.take_file(name)?.map(PathBuf::from)) } else { Ok(environment::home_file(at_home)) }
    }

    /// As [`Self::take`] for an integer, which may have white space around it.
    pub(super) fn number(&mut self, name: &str) -> Result<Option<i64>, UrlError> {
        self.take(name)?.map(|text| text.trim().parse()).transpose().map_err(|_| UrlError::Parameter(name.to_owned()))
    }

    /// Removes a parameter that has one of these values, and returns what that stands for.
    pub(super) fn choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, UrlError> {
        let Some(value) = self.take(name)? else { return Ok(None) };
        let choice = choices.iter().find(|(text, _)| text.eq_ignore_ascii_case(&value)).map(|&(_, choice)| choice);
        choice.map(Some).ok_or_else(|| UrlError::Parameter(name.to_owned()))
    }

    /// Ends the parsing. Returns the names of the remaining parameters, which must be those that are safe to leave out.
    pub(super) fn into_unused(self) -> Result<Vec<String>, UrlError> {
        let mut unused = Vec::new();
        for (name, value) in self.values {
            let known = HARMLESS.iter().find(|(known, _)| *known == name);
            if value.is_empty() {
                continue;
            }
            if !known.is_some_and(|(_, values)| values.is_empty() || values.iter().any(|it| it.as_bytes() == value)) {
                if let Some(&(name, remedy)) = UNSUPPORTED.iter().find(|(known, _)| *known == name) {
                    return Err(UrlError::Unsupported { name, remedy });
                }
                return Err(if self.may_be_misread { UrlError::Invalid } else { UrlError::Parameter(name) });
            }
            unused.push(name);
        }
        Ok(unused)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.values.insert(name.to_owned(), percent_decode_str(value).collect());
    }
}

/// Splits `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
fn split_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => address.split_once(':').unwrap_or((address, "")),
    }
}

/// Parameters of libpq that promise nothing if they go unused, with the values for which that holds; no value stands for all.
/// Those of TLS remain only on a connection without it, or if their files do not exist.
const HARMLESS: &[(&str, &[&str])] = &[
    ("client_encoding", &[]),
    ("gssdelegation", &[]),
    ("gssencmode", &["disable", "prefer"]),
    ("gsslib", &[]),
    ("krbsrvname", &[]),
    ("load_balance_hosts", &["disable", "random"]),
    ("max_protocol_version", &[]),
    ("min_protocol_version", &["3.0"]),
    ("oauth_client_id", &[]),
    ("oauth_client_secret", &[]),
    ("oauth_issuer", &[]),
    ("oauth_scope", &[]),
    ("passfile", &[]),
    ("replication", &["0", "false", "no", "off"]),
    ("requiressl", &["0", "1"]),
    ("ssl_max_protocol_version", &[]),
    ("ssl_min_protocol_version", &[]),
    ("sslcert", &[]),
    ("sslcertmode", &["allow", "disable"]),
    ("sslcompression", &[]),
    ("sslcrl", &[]),
    ("sslcrldir", &[]),
    ("sslkey", &[]),
    ("sslkeylogfile", &[]),
    ("sslpassword", &[]),
    ("sslrootcert", &[]),
    ("sslsni", &[]),
];
/// Parameters of libpq whose other values the relay cannot honor, with the remedy.
const UNSUPPORTED: [(&str, &str); 6] = [
    ("gssencmode", "the relay has no GSSAPI; replace gssencmode with sslmode=verify-full, which encrypts with TLS"),
    ("min_protocol_version", "the relay speaks protocol 3.0, which every server has; remove min_protocol_version"),
    ("replication", "the relay needs an ordinary session; remove replication"),
    ("scram_client_key", "replace scram_client_key and scram_server_key with the password"),
    ("scram_server_key", "replace scram_client_key and scram_server_key with the password"),
    ("sslcertmode", "a client certificate needs TLS; name a host instead of a socket, with sslmode=verify-full"),
];
