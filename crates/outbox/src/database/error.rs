//! The failures of the database, and which of them waiting does not cure.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use openssl::error::ErrorStack;
use rustls::{CertificateError, OtherError};
use tokio_postgres::error::SqlState;

/// A failure to reach the database or to run a statement.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The driver or the server reported an error.
    #[error("{}", describe(.0))]
    Driver(tokio_postgres::Error),
    /// The socket cannot be opened.
    #[error("error connecting to server: {0}")]
    Connect(io::Error),
    /// The relay does not accept the server.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No address of the URL can serve. This has the error of each.
    #[error("{}", join(.0))]
    Hosts(Vec<DatabaseError>),
    /// A host name has no address.
    #[error("cannot look up the host: {0}")]
    Lookup(io::Error),
    /// The relay has reached a server that takes no writes.
    #[error("the server is a standby, or is read-only")]
    ReadOnly,
    /// The server is not of the kind that the URL asks for.
    #[error("the server does not match target_session_attrs")]
    NotTarget,
    /// The server is frozen, or the network drops packets.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The process is out of file descriptors.
    #[error("cannot start the async runtime: {0}")]
    Runtime(io::Error),
    /// A statement skipped rows that the transaction had locked.
    #[error("only {changed} of {expected} rows could be changed; check the table's triggers and rules")]
    RowsSkipped {
        /// The number of rows that the statement named.
        expected: usize,
        /// The number of rows that it changed.
        changed: usize,
    },
}

/// The reason why the relay does not log in to a server. A text is the subject of a certificate, unless the variant says otherwise.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    /// The certificate has signed itself, and is not among the trusted ones.
    #[error("the server's certificate is self-signed, and is not trusted")]
    SelfSigned,
    /// The chain ends at this issuer, which is not among the trusted ones.
    #[error("the server's certificate comes from the CA {0:?}, which is not trusted")]
    Untrusted(String),
    /// A certificate in the chain has expired, is weak, or is used against its extensions.
    #[error("the certificate {subject:?} is not valid in the server's chain: {reason}")]
    Invalid {
        /// The subject of the certificate.
        subject: String,
        /// OpenSSL's reason.
        reason: &'static str,
    },
    /// A certificate in the chain has a name that its CA may not issue.
    #[error("the certificate {0:?} breaks the name constraints of its CA")]
    NameConstraints(String),
    /// OpenSSL has failed before it reached a verdict.
    #[error("cannot verify the server's certificate: {0}")]
    Unverified(ErrorStack),
    /// The certificate does not name this host.
    #[error("the server's certificate does not name the host {0:?}")]
    Name(String),
    /// A revocation list has a certificate of the chain.
    #[error("the certificate {0:?} is revoked")]
    Revoked(String),
    /// It is unknown whether this CA has revoked a certificate of the chain.
    #[error("the certificate cannot be checked without a current revocation list of the CA {0:?}")]
    NoCurrentList(String),
    /// The revocation lists cannot be read, for this reason.
    #[error("cannot load the revocation lists for the server's certificate: {0}")]
    UnreadableLists(String),
    /// The server asks for this method of authentication.
    #[error("the server's method of authentication is {0}, which require_auth does not allow")]
    Method(&'static str),
    /// The server asks for a method that the driver lacks.
    #[error("the server's method of authentication is GSSAPI, SSPI or OAuth, which the relay does not have")]
    UnsupportedMethod,
    /// No client certificate was sent.
    #[error("sslcertmode is require, but the server has not asked for a client certificate, or there is none")]
    NoClientCertificate,
    /// The server behind a Unix socket has this user id.
    #[error("the server runs with the user id {0}, which is not the user in requirepeer")]
    Peer(u32),
}

/// A kind of error in the setup, which waiting does not cure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetupError {
    /// The user, the password, the database's name or another part of the URL is wrong.
    Url,
    /// The server has no TLS.
    NoTls,
    /// The server's certificate does not lead to a trusted one.
    Certificate,
    /// The server's certificate is for another host.
    CertificateName,
    /// The server needs a new certificate.
    InvalidCertificate,
    /// A revocation list is missing or out of date.
    RevocationList,
    /// The TLS handshake has failed for another reason than the server's certificate.
    Handshake,
    /// The server and the URL disagree on the method of authentication.
    Method,
    /// Another user than the required one runs the server.
    Peer,
    /// The table or a column is missing, or has another type.
    Table,
    /// The user may not read or change the table.
    Privilege,
    /// Row security may hide rows from the user.
    RowSecurity,
}

impl DatabaseError {
    /// The error in the setup that has caused this failure; `None` if a retry may succeed.
    #[must_use]
    pub fn setup_error(&self) -> Option<SetupError> {
        let error = match self {
            Self::Driver(error) => error,
            Self::Hosts(errors) => return errors.iter().find_map(Self::setup_error),
            Self::Refused(refusal) => return Some(refusal.setup_error()),
            Self::Connect(_)
            | Self::Lookup(_)
            | Self::ReadOnly
            | Self::NotTarget
            | Self::Timeout(_)
            | Self::Runtime(_)
            | Self::RowsSkipped { .. } => {
                return None;
            }
        };
        if let Some(error) = error.as_db_error() {
            if *error.code() == SqlState::INSUFFICIENT_PRIVILEGE {
                let is_filtered = error.routine() == Some("check_enable_rls");
                return Some(if is_filtered { SetupError::RowSecurity } else { SetupError::Privilege });
            }
            let message = error.message().to_lowercase();
            return match error.code().code().get(..2) {
                Some("28" | "3D") => Some(SetupError::Url),
                Some("42" | "3F") => Some(SetupError::Table),
                _ => POOLER_REFUSALS.iter().any(|refusal| message.contains(refusal)).then_some(SetupError::Url),
            };
        }

        let cause = error.source()?;
        if let Some(io_error) = cause.downcast_ref::<io::Error>() {
            let is_of_handshake = io_error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
            return is_of_handshake.then_some(SetupError::Handshake);
        }
        // The driver exposes the kinds of its own errors only as text.
        Some(if error.to_string().contains("TLS") { SetupError::NoTls } else { SetupError::Url })
    }

    /// Whether another transaction has locked a row.
    pub(crate) fn is_locked(&self) -> bool {
        let codes = [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED];
        matches!(self, Self::Driver(error) if error.code().is_some_and(|code| codes.contains(code)))
    }

    /// Whether the server has refused the relay, or the relay the server.
    pub(super) fn is_of_login(&self) -> bool {
        matches!(self, Self::Refused(_)) || matches!(self, Self::Driver(error) if error.code().is_some())
    }

    /// Whether a login may have failed because it had no TLS. A wrong password has a code of its own.
    pub(super) fn may_demand_tls(&self) -> bool {
        let codes = [SqlState::INVALID_AUTHORIZATION_SPECIFICATION, SqlState::PROTOCOL_VIOLATION];
        matches!(self, Self::Refused(_))
            || matches!(self, Self::Driver(error) if error.code().is_some_and(|code| codes.contains(code)))
    }
}

impl Refusal {
    fn setup_error(&self) -> SetupError {
        match self {
            Self::SelfSigned | Self::Untrusted(_) | Self::Unverified(_) => SetupError::Certificate,
            Self::Name(_) => SetupError::CertificateName,
            Self::Invalid { .. } | Self::NameConstraints(_) | Self::Revoked(_) => SetupError::InvalidCertificate,
            Self::NoCurrentList(_) | Self::UnreadableLists(_) => SetupError::RevocationList,
            Self::Method(_) | Self::UnsupportedMethod => SetupError::Method,
            Self::NoClientCertificate => SetupError::Handshake,
            Self::Peer(_) => SetupError::Peer,
        }
    }

    /// Finds the refusal that the driver, and perhaps rustls, has wrapped.
    fn inside(error: &tokio_postgres::Error) -> Option<Self> {
        let cause = error.source()?;
        if cause.to_string() == "unsupported SASL mechanism" {
            return Some(Self::UnsupportedMethod);
        }
        let cause = cause.downcast_ref::<io::Error>()?.get_ref()?;
        match cause.downcast_ref() {
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(inner)))) => {
                inner.downcast_ref().cloned()
            }
            _ => cause.downcast_ref().cloned(),
        }
    }
}

impl From<ErrorStack> for Refusal {
    fn from(errors: ErrorStack) -> Self {
        Self::Unverified(errors)
    }
}

impl From<tokio_postgres::Error> for DatabaseError {
    fn from(error: tokio_postgres::Error) -> Self {
        Refusal::inside(&error).map_or(Self::Driver(error), Self::Refused)
    }
}

/// Leaves out the detail of a server's error, which may quote a whole row.
fn describe(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => mortarmq_util::error_chain(error),
    }
}

fn join(errors: &[DatabaseError]) -> String {
    let mut texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
    texts.dedup();
    texts.join("; at the next address: ")
}

/// A pooler such as PgBouncer gives all its errors one code, so only the text tells a refused login from an outage.
const POOLER_REFUSALS: [&str; 7] = [
    "authentication failed",
    "login rejected",
    "no such database",
    "no such user",
    "ssl required",
    "unsupported startup parameter",
    "user not found",
];
