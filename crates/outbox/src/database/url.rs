//! Splits a URL into its parameters, as libpq does.

use std::collections::BTreeMap;
use std::path::Path;

use mortarmq_transport::FileFault;
use percent_encoding::percent_decode_str;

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
    /// The URL leaves the server to a variable that the relay does not read.
    #[error("the URL has no host, and PGHOST is not used; for a Unix socket, add ?host=DIRECTORY")]
    NoHost,
    /// CAs are given for a connection without TLS.
    #[error("the URL has sslmode=disable or only Unix sockets, so --postgres-ca would have no effect")]
    UnusedCa,
    /// The CAs cannot be loaded.
    #[error("cannot load the CAs for the database's certificate")]
    Ca(#[source] FileFault),
    /// The files of `sslcert` and `sslkey` cannot be loaded.
    #[error("cannot load the client certificate or its key")]
    ClientCertificate(#[source] FileFault),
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
    ("passfile", &[]),
    ("replication", &["0", "false", "no", "off"]),
    ("requiressl", &["0"]),
    ("ssl_max_protocol_version", &[]),
    ("ssl_min_protocol_version", &[]),
    ("sslcert", &[]),
    ("sslcertmode", &["allow", "disable"]),
    ("sslcompression", &[]),
    ("sslkey", &[]),
    ("sslrootcert", &[]),
    ("sslsni", &[]),
];
