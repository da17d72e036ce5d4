//! A client's login, and its access to the queue service.

use std::net::IpAddr;
use std::sync::Arc;

use mortarmq_service::pipeline::channel::SharedBacklog;
use mortarmq_service::{Caller, Credentials, Pipeline, Queue};
use mortarmq_wire::ErrorCode;

use crate::Exception;
use crate::channel::ChannelConfig;
use crate::connection::{Account, Login};
use crate::names::Vhost;
use crate::topology::Topology;

/// A client that has logged in.
pub(super) struct Client {
    queue: Arc<Queue>,
    caller: Caller,
    /// The deliveries that wait for its socket, on all channels.
    pub(super) backlog: Arc<SharedBacklog>,
}

impl Client {
    pub(super) async fn log_in(queue: Arc<Queue>, login: Login, address: IpAddr) -> Result<Self, Exception> {
        let result = queue.login(Credentials::Password(&login.name, &login.secret), address).await;
        let caller = result.map_err(|failure| match failure.code {
            ErrorCode::NotAuthenticated => Exception::access_refused(
                "Login was refused; give a user and its password, or a token's name and the token",
            ),
            ErrorCode::RateLimited => Exception::access_refused(failure.message),
            _ => Exception::connection_forced(failure.message),
        })?;

        Ok(Self { queue, caller, backlog: Arc::default() })
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.caller.rights.name()
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.queue.is_revoked(&self.caller)
    }

    /// Whether its credentials can change without a reload of the configuration.
    pub(super) fn is_stored_user(&self) -> bool {
        self.caller.rights.name().is_some_and(|name| !self.queue.access().defines(name))
    }

    pub(super) fn topology(&self, config: &Arc<ChannelConfig>) -> Topology {
        Topology { queue: Arc::clone(&self.queue), caller: self.caller.clone(), config: Arc::clone(config) }
    }
}

impl Account for Client {
    type Upstream = Pipeline;

    fn may_use(&self, vhost: &Vhost) -> bool {
        vhost.is_open_to(&self.caller.rights)
    }

    fn open_upstream(&mut self, _number: u16) -> Pipeline {
        self.queue.pipeline(self.caller.clone())
    }
}
