//! The task that runs a [`Connection`] on a socket and the queue service.
//!
//! Each turn reads once, advances the channels that have work, and writes once. A pipeline wakes only its own channel (`events`).

mod account;
mod budgets;
mod events;
mod socket;

use std::future::poll_fn;
use std::net::IpAddr;
use std::panic::resume_unwind;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use mortarmq_admin_api::WorkerName;
use mortarmq_service::connection::{Registration, WakeFlag};
use mortarmq_service::{Queue, random_id};
use mortarmq_transport::Stream;
use mortarmq_types::MonotonicTime;
use tokio::task::JoinSet;
use tokio::task::coop::cooperative;
use tokio::time::{Instant, Sleep, sleep};

use self::account::Client;
use self::budgets::Budgets;
use self::events::Events;
use self::socket::Socket;
use crate::Exception;
use crate::channel::{ChannelConfig, TopologyReply};
use crate::connection::{Connection, Request};

/// The AMQP service of one node.
pub struct Api {
    queue: Arc<Queue>,
    config: ChannelConfig,
}

/// The node's settings for AMQP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a delivery may stay unacked, unless its queue or consumer sets that; 0 for no limit.
    pub consumer_timeout_ms: u64,
    /// How long a publish may have an unknown outcome before its connection closes.
    pub publish_timeout_ms: u64,
    /// The unknown `x-` arguments that are accepted.
    pub ignored_arguments: Arc<[String]>,
}

struct Driver {
    queue: Arc<Queue>,
    address: IpAddr,
    connection: Connection<Client>,
    registration: Registration,
    events: Events,
    budgets: Budgets,
    requests: JoinSet<Response>,
    timer: Pin<Box<Sleep>>,
    /// The time that `timer` is set to, until it fires. It may be earlier than necessary.
    timer_at: Option<MonotonicTime>,
    /// The time of the next periodic check; `None` while the connection is idle.
    check_at: Option<MonotonicTime>,
}

enum Response {
    Login(Result<Client, Exception>),
    Topology(u16, Box<Result<TopologyReply, Exception>>),
}

impl Api {
    /// Creates the adapter on top of the queue service.
    #[must_use]
    pub fn new(queue: Arc<Queue>, options: Options) -> Arc<Self> {
        let Options { consumer_timeout_ms, publish_timeout_ms, ignored_arguments } = options;
        let config =
            ChannelConfig { consumer_timeout_ms, publish_timeout_ms, ignored_arguments, ..ChannelConfig::default() };

        Arc::new(Self { queue, config })
    }

    /// Serves a connection until its socket is closed and its channels have finished.
    pub async fn serve(&self, stream: Stream, registration: Registration, address: IpAddr) {
        let address = address.to_canonical();
        let secret = match random_id() {
            Ok(secret) => secret,
            Err(failure) => return tracing::warn!(error = failure.message, "cannot accept an AMQP connection"),
        };
        let client = WorkerName { protocol: "amqp".to_owned(), address: address.to_string(), ..WorkerName::default() };

        let mut driver = Driver {
            queue: Arc::clone(&self.queue),
            address,
            connection: Connection::new(self.queue.now(), ChannelConfig { secret, client, ..self.config.clone() }),
            registration,
            events: Events::for_current_task().await,
            budgets: Budgets::new(&self.queue, None, address),
            requests: JoinSet::new(),
            timer: Box::pin(sleep(Duration::ZERO)),
            timer_at: None,
            check_at: None,
        };
        let mut socket = Socket::new(stream);

        driver.run(&mut socket).await;
        tokio::join!(socket.close(), driver.finish());
    }
}

impl Driver {
    async fn run(&mut self, socket: &mut Socket) {
        let queue = Arc::clone(&self.queue);
        let mut stop = pin!(Some(queue.stop_requested()));
        let mut close = pin!(Some(self.registration.close_requested()));
        let mut reload = pin!(queue.access().replaced());
        let wake_flag = WakeFlag::for_current_task().await;

        while self.connection.needs_socket() {
            let turn = poll_fn(|context| {
                let signal = wake_flag.poll(|context| {
                    if reload.as_mut().poll(context).is_ready() {
                        reload.set(queue.access().replaced());
                        self.check_credentials();
                    } else if stop.as_mut().as_pin_mut().is_some_and(|stop| stop.poll(context).is_ready()) {
                        stop.set(None);
                        self.connection.handle_stop(queue.now());
                    } else if close.as_mut().as_pin_mut().is_some_and(|close| close.poll(context).is_ready()) {
                        close.set(None);
                        self.connection.close(&Exception::connection_forced("an operator has closed the connection"));
                    } else {
                        return Poll::Pending;
                    }
                    Poll::Ready(())
                });

                if signal.is_ready() { signal } else { self.poll_turn(context, socket) }
            });

            // Yield periodically, so that a busy connection does not starve the others.
            cooperative(turn).await;
        }
    }

    /// Lets the channels store their last publishes and acks, and end their consumers.
    async fn finish(&mut self) {
        self.check_at = None;
        self.budgets.share.stop_waiting();

        while !self.connection.is_finished() && !self.events.has_node_stopped() {
            let turn = poll_fn(|context| {
                let now = self.queue.now();
                self.take_responses(context);

                let has_started = self.advance(now);
                self.budgets.update(&mut self.connection, 0);
                let is_over = self.connection.is_finished() || self.events.has_node_stopped();
                if has_started || is_over { Poll::Ready(()) } else { self.poll_timer(context, now) }
            });
            cooperative(turn).await;
        }
    }

    /// Runs one turn. It is ready if another must follow without waiting.
    fn poll_turn(&mut self, context: &mut Context<'_>, socket: &mut Socket) -> Poll<()> {
        let now = self.queue.now();
        if self.take_responses(context) {
            socket.present_input(&mut self.connection, now);
        }

        let could_read = self.budgets.poll_input(context, &self.connection);
        let mut has_moved = false;
        if could_read {
            has_moved = socket.read(context, &mut self.connection, &self.budgets.share, now);
        } else {
            self.connection.handle_not_reading(now);
        }

        match self.check_at {
            None => self.check_at = Some(now.after_ms(CHECK_MS)),
            Some(time) if time <= now => self.check(socket, now),
            Some(_) => {}
        }

        has_moved |= self.advance(now);
        has_moved |= socket.write(context, &mut self.connection, now);
        has_moved |= self.budgets.update(&mut self.connection, socket.partial_payload_bytes());

        let can_read = self.budgets.poll_input(context, &self.connection);
        if has_moved || can_read != could_read || !self.connection.needs_socket() {
            return Poll::Ready(());
        }
        self.poll_timer(context, now)
    }

    /// Passes on the results of finished requests. Returns whether one was the login.
    fn take_responses(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_login = false;

        while !self.requests.is_empty()
            && let Poll::Ready(Some(joined)) = self.requests.poll_join_next(context)
        {
            match joined {
                Ok(Response::Login(result)) => {
                    if let Ok(client) = &result {
                        self.budgets = Budgets::new(&self.queue, client.name(), self.address);
                        self.registration.identify(client.name(), || &self.connection.config().client.client);
                    }
                    self.connection.handle_login(result);
                    // A reload may have happened while the password was checked.
                    self.check_credentials();
                    has_login = true;
                }
                Ok(Response::Topology(number, result)) => {
                    self.join_backlog(number);
                    self.connection.handle_topology(number, *result);
                }
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                Err(_runtime_stopped) => self.connection.handle_lost(),
            }
        }
        has_login
    }

    /// Adds a channel that starts a consumer to the connection's backlog. The others stay out, because `basic.get` finds nothing
    /// while deliveries are paused.
    fn join_backlog(&mut self, number: u16) {
        let backlog = Arc::clone(&self.connection.account().expect("channels follow the login").backlog);

        if let Some(channel) = self.connection.wake(number)
            && channel.is_starting_consumer()
        {
            channel.upstream_mut().join_backlog(&backlog);
        }
    }

    /// Advances the connection. Returns whether that started a request.
    fn advance(&mut self, now: MonotonicTime) -> bool {
        for number in self.events.take_woken() {
            self.connection.wake(number);
        }
        self.connection.advance(now, |number, channel, writer| self.events.fetch(number, channel, writer));
        if self.events.has_node_stopped() {
            self.connection.handle_lost();
        }

        let running = self.requests.len();
        while let Some(request) = self.connection.poll_request() {
            self.start(request);
        }
        self.requests.len() > running
    }

    fn start(&mut self, request: Request) {
        match request {
            Request::Login(login) => {
                let login = Client::log_in(Arc::clone(&self.queue), login, self.address);
                self.requests.spawn(async move { Response::Login(login.await) });
            }
            Request::Topology(number, request) => {
                let client = self.connection.account().expect("channels follow the login");
                let topology = client.topology(self.connection.config());
                self.requests.spawn(async move { Response::Topology(number, Box::new(topology.run(request).await)) });
            }
        }
    }

    /// Enforces the limits that no event signals, updates the connection's description, and frees unused buffers.
    fn check(&mut self, socket: &mut Socket, now: MonotonicTime) {
        self.registration.update(|view| self.connection.describe(view));
        self.check_credentials();
        self.budgets.check_sender(&mut self.connection, socket.received_bytes(), now);
        self.budgets.check_reader(&mut self.connection, socket.stalled_ms(now));

        socket.shrink();
        self.events.shrink();
        self.connection.shrink();
        for (_, pipeline) in self.connection.upstreams() {
            pipeline.free_buffers();
        }

        let must_repeat = self.budgets.share.reserved_bytes() > 0
            || !self.connection.unwritten().is_empty()
            || self.connection.account().is_some_and(Client::is_stored_user);
        self.check_at = must_repeat.then_some(now.after_ms(CHECK_MS));
    }

    fn check_credentials(&mut self) {
        if self.connection.account().is_some_and(Client::is_revoked) {
            self.connection
                .close(&Exception::connection_forced("the credentials were removed or changed; log in again"));
        }
    }

    /// Waits for the next deadline. The timer is never postponed, because most deadlines move with every message.
    fn poll_timer(&mut self, context: &mut Context<'_>, now: MonotonicTime) -> Poll<()> {
        let Some(deadline) = self.connection.deadline().into_iter().chain(self.check_at).min() else {
            return Poll::Pending;
        };

        if self.timer_at.is_none_or(|time| deadline < time || time <= now) {
            self.timer.as_mut().reset(Instant::now() + Duration::from_millis(deadline.since_ms(now)));
            self.timer_at = Some(deadline);
        }
        self.timer.as_mut().poll(context).map(|()| self.timer_at = None)
    }
}

/// Half of the second in which a change of a user must take effect.
const CHECK_MS: u64 = 500;
