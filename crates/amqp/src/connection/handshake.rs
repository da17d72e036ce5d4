//! The start of a connection: protocol header, login, tuning and vhost.

use std::sync::Arc;

use amq_protocol::protocol::connection::{AMQPMethod as Method, OpenOk, Start, StartOk, Tune, TuneOk};
use amq_protocol::types::parsing::parse_field_table;
use amq_protocol::types::{AMQPValue, FieldTable};

use super::heartbeats::Heartbeats;
use super::{Account, Connection, Request, Stage};
use crate::Exception;
use crate::frame::{FRAME_MAX, FRAME_MIN, PROTOCOL_HEADER};
use crate::names::Vhost;

/// A client's credentials. Both are empty if it sent none that can be read.
#[derive(Default)]
pub struct Login {
    /// The name of a user or token.
    pub name: String,
    /// The password or token.
    pub secret: Vec<u8>,
}

/// The event that a handshake waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    ProtocolHeader,
    StartOk,
    Login,
    TuneOk,
    Open,
}

/// The negotiated limits and extensions.
pub(super) struct Terms {
    pub(super) frame_max: u32,
    pub(super) channel_max: u16,
    pub(super) accepts_blocked: bool,
}

impl Terms {
    /// A client that has not logged in may take little memory.
    pub(super) const INITIAL: Self = Self { frame_max: 8 << 10, channel_max: 0, accepts_blocked: false };
}

impl<A: Account> Connection<A> {
    /// Takes the result of a [`Request::Login`].
    pub fn handle_login(&mut self, result: Result<A, Exception>) {
        if self.stage != Stage::Handshake(Step::Login) {
            return;
        }

        match result {
            Ok(account) => {
                self.account = Some(account);
                self.send(Method::Tune(Tune {
                    channel_max: CHANNEL_MAX,
                    frame_max: FRAME_MAX,
                    heartbeat: HEARTBEAT_S,
                }));
                self.stage = Stage::Handshake(Step::TuneOk);
            }
            Err(exception) => self.close(&exception),
        }
    }

    /// Returns `false` if the header is incomplete.
    pub(super) fn take_protocol_header(&mut self, input: &mut &[u8]) -> bool {
        if let Some(rest) = input.strip_prefix(PROTOCOL_HEADER) {
            *input = rest;
            self.send(Method::Start(start()));
            self.stage = Stage::Handshake(Step::StartOk);
        } else if PROTOCOL_HEADER.starts_with(input) {
            return false;
        } else {
            tracing::warn!(from = %self.config.client.address, "listen_amqp serves only AMQP 0-9-1, but a client sent {}", protocol_name(input));
            self.writer.protocol_header();
            self.flush_and_disconnect();
        }
        true
    }

    pub(super) fn handle_handshake(&mut self, step: Step, method: Method) -> Result<(), Exception> {
        match (step, method) {
            (Step::StartOk, Method::StartOk(start_ok)) => self.handle_start_ok(&start_ok),
            (Step::TuneOk, Method::TuneOk(tune_ok)) => self.handle_tune_ok(&tune_ok),
            (Step::Open, Method::Open(open)) => self.handle_open(open.virtual_host.as_str()),
            _ => Err(Exception::command_invalid("send connection.start-ok, tune-ok and open, in this order")),
        }
    }

    fn handle_start_ok(&mut self, start_ok: &StartOk) -> Result<(), Exception> {
        let response = start_ok.response.as_bytes();
        let login = match start_ok.mechanism.as_str() {
            "PLAIN" => Login::from_plain(response).unwrap_or_default(),
            "AMQPLAIN" => Login::from_amqplain(response).unwrap_or_default(),
            other => {
                return Err(Exception::access_refused(format_args!(
                    "unsupported mechanism {other:?}; use PLAIN or AMQPLAIN"
                )));
            }
        };

        let properties = &start_ok.client_properties;
        let product = string_field(properties, "product");
        let config = Arc::make_mut(&mut self.config);
        config.user = Some(login.name.clone());
        config.client.user = label(login.name.as_bytes());
        config.client.client = label(string_field(properties, "connection_name").or(product).unwrap_or_default());
        config.updates_running_consumers = product == Some(b"py-amqp");
        config.accepts_cancel = has_capability(properties, "consumer_cancel_notify");
        self.terms.accepts_blocked = has_capability(properties, "connection.blocked");

        self.requests.push_back(Request::Login(login));
        self.stage = Stage::Handshake(Step::Login);
        Ok(())
    }

    fn handle_tune_ok(&mut self, &TuneOk { channel_max, frame_max, heartbeat }: &TuneOk) -> Result<(), Exception> {
        // 0 stands for no limit, which is above the offer.
        if !(1..=CHANNEL_MAX).contains(&channel_max) {
            return Err(Exception::not_allowed(format_args!(
                "channel_max is {channel_max}; choose 1 to {CHANNEL_MAX}"
            )));
        }
        if !(FRAME_MIN..=FRAME_MAX).contains(&frame_max) {
            return Err(Exception::not_allowed(format_args!(
                "frame_max is {frame_max}; choose {FRAME_MIN} to {FRAME_MAX}"
            )));
        }

        self.terms.channel_max = channel_max;
        self.terms.frame_max = frame_max;
        self.writer.set_frame_max(frame_max);
        self.heartbeats = Heartbeats::new(self.now, heartbeat);
        self.stage = Stage::Handshake(Step::Open);
        Ok(())
    }

    fn handle_open(&mut self, name: &str) -> Result<(), Exception> {
        let vhost = Vhost::new(name)?;
        if !self.account.as_ref().is_some_and(|account| account.may_use(&vhost)) {
            return Err(Exception::not_allowed(format_args!(
                "access to vhost '{vhost}' refused: the user has no grant there; add one, such as '{}orders*'",
                vhost.prefix()
            )));
        }

        Arc::make_mut(&mut self.config).vhost = vhost;
        self.send(Method::OpenOk(OpenOk {}));
        self.stage = Stage::Open;
        self.stage_deadline = None;
        Ok(())
    }
}

impl Login {
    /// Reads the form of RFC 4616, and ignores its authorization identity.
    fn from_plain(response: &[u8]) -> Option<Self> {
        let mut parts = response.splitn(3, |byte| *byte == 0).skip(1);
        Self::new(parts.next()?, parts.next()?)
    }

    /// Reads a table that lacks its length.
    fn from_amqplain(response: &[u8]) -> Option<Self> {
        let length = u32::try_from(response.len()).ok()?.to_be_bytes();
        let encoded = [&length, response].concat();
        let (_, table) = parse_field_table(encoded.as_slice()).ok()?;

        Self::new(string_field(&table, "LOGIN")?, string_field(&table, "PASSWORD")?)
    }

    fn new(name: &[u8], secret: &[u8]) -> Option<Self> {
        Some(Self { name: str::from_utf8(name).ok()?.to_owned(), secret: secret.to_vec() })
    }
}

fn start() -> Start {
    let mut capabilities = FieldTable::default();
    for name in CAPABILITIES {
        capabilities.insert(name.into(), AMQPValue::Boolean(true));
    }

    let mut server_properties = FieldTable::default();
    server_properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
    for (name, value) in [("product", "MortarMQ"), ("version", env!("CARGO_PKG_VERSION")), ("platform", "Rust")] {
        server_properties.insert(name.into(), AMQPValue::LongString(value.into()));
    }

    Start {
        version_major: 0,
        version_minor: 9,
        server_properties,
        mechanisms: "PLAIN AMQPLAIN".into(),
        locales: "en_US".into(),
    }
}

fn string_field<'a>(table: &'a FieldTable, name: &str) -> Option<&'a [u8]> {
    Some(table.inner().get(name)?.as_long_string()?.as_bytes())
}

/// The start of a client's text, for display among a queue's consumers.
fn label(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes).replace(char::is_control, "");
    text[..text.floor_char_boundary(LABEL_BYTES_MAX)].to_owned()
}

fn has_capability(properties: &FieldTable, name: &str) -> bool {
    let capabilities = properties.inner().get("capabilities").and_then(AMQPValue::as_field_table);
    capabilities.and_then(|table| table.inner().get(name)) == Some(&AMQPValue::Boolean(true))
}

/// Guesses the protocol of a client that came to the wrong port.
fn protocol_name(first_bytes: &[u8]) -> &'static str {
    match first_bytes {
        [b'A', b'M', b'Q', b'P', ..] => "another version, such as AMQP 1.0",
        [0x16, 3, ..] => "TLS; connect with amqp://, or set tls_cert",
        [b'A'..=b'Z', ..] => "text; HTTP clients need listen_http",
        _ => "something else; wire protocol clients need listen_client",
    }
}

/// The time for the whole handshake, including that of TLS.
pub(super) const TIMEOUT_MS: u64 = 10_000;
const LABEL_BYTES_MAX: usize = 64;
const CHANNEL_MAX: u16 = 2047;
const HEARTBEAT_S: u16 = 60;
const CAPABILITIES: [&str; 8] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];
