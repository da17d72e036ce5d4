//! The stream on which the driver logs in. It enforces `require_auth` and `sslcertmode=require` before a password is sent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use super::socket::Socket;
use super::tls::{Session, Tls};
use super::url::Parameters;
use super::{Refusal, UrlError};

/// How a server must authenticate the relay.
#[derive(Clone)]
pub(super) struct Rules {
    /// The allowed ones of [`METHODS`].
    methods: Vec<&'static str>,
    needs_certificate: bool,
}

/// The start of a connection to one host. The driver takes it for a TLS handshake even without `tls`, and so always uses [`Stream`].
pub(super) struct Handshake {
    pub(super) tls: Option<Tls>,
    pub(super) host: String,
    pub(super) rules: Rules,
}

/// An established connection.
pub(super) struct Stream {
    session: Session,
    rules: Rules,
    /// The first bytes from the server: the type, the length and the code of its request for authentication.
    start: Vec<u8>,
}

impl Rules {
    /// Takes `require_auth`, which lists either the allowed methods or, each with a `!`, the forbidden ones.
    pub(super) fn take(parameters: &mut Parameters) -> Result<Self, UrlError> {
        let mut methods = METHODS.map(|(_, name)| name).to_vec();
        if let Some(list) = parameters.take("require_auth")? {
            let is_negated = list.starts_with('!');
            let names: Vec<_> =
                list.split(',').map(|it| if is_negated { it.strip_prefix('!') } else { Some(it) }).collect();
            if !names
                .iter()
                .all(|name| name.is_some_and(|it| methods.contains(&it) || ["gss", "sspi", "oauth"].contains(&it)))
            {
                return Err(UrlError::Parameter("require_auth".to_owned()));
            }
            methods.retain(|method| names.contains(&Some(method)) != is_negated);
        }
        if methods.is_empty() {
            return Err(UrlError::Unsupported {
                name: "require_auth",
                remedy: "allow scram-sha-256 in require_auth and in pg_hba.conf; the relay has no GSSAPI, SSPI or OAuth",
            });
        }
        Ok(Self { methods, needs_certificate: parameters.has_value("sslcertmode", "require") })
    }

    fn check(&self, code: u32, session: &Session) -> Result<(), Refusal> {
        let Some(&(_, method)) = METHODS.iter().find(|(known, _)| *known == code) else {
            return Err(Refusal::UnsupportedMethod);
        };
        if !self.methods.contains(&method) {
            return Err(Refusal::Method(method));
        }
        if self.needs_certificate && !session.has_sent_certificate {
            return Err(Refusal::NoClientCertificate);
        }
        Ok(())
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let session = match self.tls {
                Some(tls) => tls.connect(self.host, socket).await?,
                None => Session { socket, end_point_hash: None, has_sent_certificate: false },
            };
            Ok(Stream { session, rules: self.rules, start: Vec::new() })
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        self.session.end_point_hash.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Stream {
    /// Only the first request needs a check, because the driver fails unless the server completes the method that it has started.
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.session.socket).poll_read(context, into))?;

        let missing = REQUEST_BYTES - self.start.len();
        self.start.extend(into.filled()[before..].iter().take(missing));
        if missing > 0
            && let [b'R', _, _, _, _, a, b, c, d] = self.start[..]
            && let Err(refusal) = self.rules.check(u32::from_be_bytes([a, b, c, d]), &self.session)
        {
            into.set_filled(before);
            return Poll::Ready(Err(io::Error::other(refusal)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.session.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.session.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.session.socket).poll_shutdown(context)
    }
}

const REQUEST_BYTES: usize = 9;
/// The methods that the driver has, with their codes in the protocol and their names in `require_auth`.
const METHODS: [(u32, &str); 4] = [(0, "none"), (3, "password"), (5, "md5"), (10, "scram-sha-256")];
