//! Opens the socket to a server. The driver could do that, but would then hide the peer and the method of authentication.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use nix::unistd::User;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use super::url::Parameters;
use super::{DatabaseError, Refusal, UrlError};

/// A connection over TCP or a Unix socket, with or without TLS.
pub(super) type Socket = Box<dyn Duplex>;

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// The parameters that concern the socket.
pub(super) struct SocketOptions {
    /// The time for one address.
    pub(super) connect_timeout: Duration,
    keepalive: Option<TcpKeepalive>,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has this option"))]
    user_timeout: Option<Duration>,
    /// The user that must run the server behind a Unix socket.
    peer: Option<String>,
}

impl SocketOptions {
    /// As in libpq, a number that is not positive stands for the default.
    pub(super) fn take(parameters: &mut Parameters) -> Result<Self, UrlError> {
        let is_kept_alive = parameters.number("keepalives")? != Some(0);
        let mut positive =
            |name| Ok(parameters.number(name)?.and_then(|it| u32::try_from(it).ok()).filter(|&it| it > 0));
        let seconds = |count: u32| Duration::from_secs(count.into());

        let mut keepalive = TcpKeepalive::new();
        if let Some(idle) = positive("keepalives_idle")? {
            keepalive = keepalive.with_time(seconds(idle));
        }
        if let Some(interval) = positive("keepalives_interval")? {
            keepalive = keepalive.with_interval(seconds(interval));
        }
        if let Some(count) = positive("keepalives_retries")?.or(positive("keepalives_count")?) {
            keepalive = keepalive.with_retries(count);
        }

        Ok(Self {
            connect_timeout: positive("connect_timeout")?.map_or(CONNECT_TIMEOUT, seconds),
            keepalive: is_kept_alive.then_some(keepalive),
            user_timeout: positive("tcp_user_timeout")?.map(|ms| Duration::from_millis(ms.into())),
            peer: parameters.take("requirepeer")?,
        })
    }

    pub(super) async fn open_tcp(&self, address: SocketAddr) -> Result<Socket, DatabaseError> {
        let open = async {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            SockRef::from(&stream).set_tcp_user_timeout(self.user_timeout)?;
            if let Some(keepalive) = &self.keepalive {
                SockRef::from(&stream).set_tcp_keepalive(keepalive)?;
            }
            Ok(stream)
        };
        Ok(Box::new(self.in_time(open).await?))
    }

    pub(super) async fn open_unix(&self, path: &Path) -> Result<Socket, DatabaseError> {
        let stream = self.in_time(UnixStream::connect(path)).await?;
        if let Some(peer) = &self.peer {
            let actual = stream.peer_cred().map_err(DatabaseError::Connect)?.uid();
            let wanted = User::from_name(peer).map_err(|error| DatabaseError::Connect(error.into()))?;
            if wanted.is_none_or(|user| user.uid.as_raw() != actual) {
                return Err(Refusal::Peer(actual).into());
            }
        }
        Ok(Box::new(stream))
    }

    async fn in_time<T>(&self, open: impl Future<Output = io::Result<T>>) -> Result<T, DatabaseError> {
        let result = tokio::time::timeout(self.connect_timeout, open).await;
        result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(DatabaseError::Connect)
    }
}

/// The time for one address, unless the URL has `connect_timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
