//! Opens the listeners of a node that has recovered.

use std::net::SocketAddr;
use std::sync::Arc;

use mortarmq_http::{Api, Listener};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

use super::{Addresses, Process, StartError};
use crate::admin::handle::{self, AdminHandle};
use crate::admin::hosts::{HostCheck, HostScope};
use crate::admin::listener::AdminListener;
use crate::admin::serve::{self, HttpServer, Routes};
use crate::admin::sqs::SqsHandle;
use crate::cluster::certificates::Certificates;
use crate::config::Config;
use crate::host::open_files::Permits;
use crate::listener::clients::{ClientHandler, ClientProcess};
use crate::listener::{self, ListenerKind};

/// The parts of a starting node that its listeners need.
pub(super) struct Listeners<'a> {
    pub(super) process: &'a Process,
    pub(super) config: &'a Config,
    pub(super) cluster_id: [u8; 16],
    pub(super) certificates: &'a Certificates,
    pub(super) permits: Permits,
    /// Each connection holds a clone of this, so that a stop can wait for them.
    pub(super) alive: mpsc::Sender<()>,
}

type Bound = (TcpListener, SocketAddr);

impl Listeners<'_> {
    /// Binds every listener before it serves any, so that all accept connections once `/readyz` succeeds.
    pub(super) fn open(self) -> Result<Addresses, StartError> {
        let Self { process: Process { runtime, .. }, config, alive, .. } = &self;
        let (listener, client) = self.bind("listen_client", config.listen_client)?;
        let (admin_listener, admin) = self.bind("listen_admin", config.listen_admin)?;
        let (ws_listener, ws) = self.bind_optional("listen_ws", config.listen_ws, None)?.unzip();
        let (http_listener, http) = self.bind_optional("listen_http", config.listen_http, None)?.unzip();
        let fallback = (!config.is_listen_sqs_set).then_some("the SQS API is off; choose an address with --listen-sqs");
        let (sqs_listener, sqs) = self.bind_optional("listen_sqs", config.listen_sqs, fallback)?.unzip();
        let fallback = (!config.is_listen_amqp_set).then_some("AMQP is off; choose an address with --listen-amqp");
        let (amqp_listener, amqp) = self.bind_optional("listen_amqp", config.listen_amqp, fallback)?.unzip();
        let fallback = (!config.is_listen_management_set)
            .then_some("RabbitMQ's management API is off; choose an address with --listen-management");
        let (management_listener, management) =
            self.bind_optional("listen_management", config.listen_management, fallback)?.unzip();

        if let Some(listener) = amqp_listener {
            self.serve_amqp(listener);
        }

        let handler = self.client_handler(client);
        if let Some(listener) = ws_listener {
            let listener = self.listener(listener, ListenerKind::WebSocket);
            runtime.spawn(handler.clone().listen(listener, Some(Arc::new(config.ws_origins.clone())), alive.clone()));
        }
        runtime.spawn(handler.listen(self.listener(listener, ListenerKind::Client), None, alive.clone()));

        if let Some(listener) = sqs_listener {
            self.serve_sqs(listener);
        }
        if let Some(listener) = management_listener {
            self.serve_management(listener, amqp);
        }
        self.serve_http(admin_listener, http_listener);

        Ok(Addresses { client, ws, admin, http, sqs, amqp, management, peer: None })
    }

    fn client_handler(&self, client_address: SocketAddr) -> ClientHandler {
        let Self { process: Process { shared, peers, .. }, config, cluster_id, .. } = *self;
        let process = ClientProcess { directory: peers.directory.clone(), metrics: Arc::clone(&shared.metrics) };
        let config = mortarmq_native::Config {
            node_id: config.node_id,
            cluster_id,
            client_address,
            poll_max_wait_ms: u16::try_from(config.poll_max_wait_ms).unwrap_or(u16::MAX),
            timeouts: config.timeouts,
        };

        let api = mortarmq_native::Api::new(Arc::clone(&shared.queue), process, config);
        ClientHandler { api, shared: Arc::clone(shared), alive: self.alive.downgrade() }
    }

    /// Serves the HTTP API on the admin listener and on `listen_http`, and the console on the former.
    fn serve_http(&self, admin_listener: TcpListener, http_listener: Option<TcpListener>) {
        let Self { process: Process { shared, machine, peers, .. }, config, cluster_id, .. } = self;
        let handle = AdminHandle {
            scrapes: Semaphore::new(handle::SCRAPES_MAX),
            node_id: config.node_id,
            cluster_id: *cluster_id,
            peers: peers.clone(),
            shared: Arc::clone(shared),
            certificates: self.certificates.in_use(),
            metrics_enabled: config.metrics_enabled,
            metrics_per_partition: config.metrics_per_partition,
            data_dir: config.data_dir.clone(),
            disk_space: Arc::clone(&machine.space),
            stopping: shared.stop.subscribe(),
        };
        let api = Api::new(Arc::clone(&shared.queue), handle, config.http);
        let server = |listener, files| {
            let (router, shortcut) = mortarmq_http::router(Arc::clone(&api), listener);
            HttpServer {
                routes: Routes::Router(router.merge(files), Some(shortcut)),
                hosts: self.hosts(),
                is_long_running: serve::is_long_running,
                stopping: shared.stop.subscribe(),
            }
        };
        // The console's files hold no data and include the sign-in page, so they bypass the API's authentication.
        self.serve(server(Listener::Admin, mortarmq_console::router()), admin_listener, ListenerKind::Admin);
        if let Some(listener) = http_listener {
            self.serve(server(Listener::Http, axum::Router::new()), listener, ListenerKind::Http);
        }
    }

    fn serve_sqs(&self, listener: TcpListener) {
        let Self { process: Process { shared, .. }, config, .. } = *self;
        let has_tls = config.tls.is_some();
        let handle = SqsHandle { shared: Arc::clone(shared), has_tls, hosts: self.hosts() };
        let server = HttpServer {
            routes: Routes::Sqs(Arc::new(mortarmq_sqs::Api::new(
                Arc::clone(&shared.queue),
                handle,
                config.sqs.clone(),
            ))),
            // The API checks the host itself, because the rule depends on the method and the signature.
            hosts: HostCheck::new(shared.queue.access(), &[], HostScope::Any),
            // Only the body tells whether a request is a long poll.
            is_long_running: |_| true,
            stopping: shared.stop.subscribe(),
        };
        self.serve(server, listener, ListenerKind::Sqs);
    }

    fn serve_amqp(&self, socket: TcpListener) {
        let Self { process: Process { shared, runtime, .. }, config, .. } = *self;
        let queue = Arc::clone(&shared.queue);
        let api = mortarmq_amqp::Api::new(Arc::clone(&queue), config.amqp.clone());

        runtime.spawn(listener::amqp::listen(
            self.listener(socket, ListenerKind::Amqp),
            api,
            queue,
            self.alive.clone(),
        ));
    }

    fn serve_management(&self, listener: TcpListener, amqp: Option<SocketAddr>) {
        let shared = &self.process.shared;
        let node = mortarmq_management::Node { id: self.config.node_id.get(), amqp };
        let server = HttpServer {
            routes: Routes::Router(mortarmq_management::router(Arc::clone(&shared.queue), node), None),
            hosts: self.hosts(),
            is_long_running: |_| false,
            stopping: shared.stop.subscribe(),
        };
        self.serve(server, listener, ListenerKind::Management);
    }

    fn hosts(&self) -> HostCheck {
        let Self { process, config, .. } = self;
        let scope = if config.allow_anonymous { HostScope::Network } else { HostScope::Loopback };
        HostCheck::new(process.shared.queue.access(), &config.http_allowed_hosts, scope)
    }

    fn serve(&self, server: HttpServer, socket: TcpListener, kind: ListenerKind) {
        let listener =
            AdminListener::new(self.listener(socket, kind)).with_idle_timeout_ms(self.config.http_idle_timeout_ms);
        self.process.runtime.spawn(server.listen(listener, self.alive.clone()));
    }

    fn listener(&self, socket: TcpListener, kind: ListenerKind) -> listener::Listener {
        let limit = if kind == ListenerKind::Admin { self.permits.admins } else { self.permits.clients };
        let meters = self.process.shared.metrics.listener(kind.name());
        let listener = listener::Listener::new(socket, kind, self.certificates.acceptor(), limit, meters);

        self.process.machine.lenders.add(listener.slots());
        listener.listed_in(self.process.shared.queue.registry().clone(), self.config.node_id)
    }

    /// Binds an address unless it is off. With a `fallback`, a failure only logs a warning that ends with that text.
    fn bind_optional(
        &self,
        key: &'static str,
        address: Option<SocketAddr>,
        fallback: Option<&str>,
    ) -> Result<Option<Bound>, StartError> {
        match (address.map(|address| self.bind(key, address)).transpose(), fallback) {
            (Err(StartError::Bind { address, source, .. }), Some(fallback)) => {
                tracing::warn!("cannot listen on {address} ({key}): {source}; {fallback}");
                Ok(None)
            }
            (result, _) => result,
        }
    }

    fn bind(&self, key: &'static str, address: SocketAddr) -> Result<Bound, StartError> {
        let failed = |source| StartError::Bind { key, address, source };
        let listener = self.process.runtime.block_on(TcpListener::bind(address)).map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        Ok((listener, bound))
    }
}
