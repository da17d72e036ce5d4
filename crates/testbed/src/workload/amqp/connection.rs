//! A minimal AMQP 0-9-1 connection with one channel.

use std::time::{Duration, Instant};

use amq_protocol::frame::{AMQPContentHeader, AMQPFrame, ProtocolVersion, gen_frame, parse_frame};
use amq_protocol::protocol::{AMQPClass, basic, channel, connection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::AmqpWorkload;
use crate::workload::Result;

pub(super) struct Connection {
    socket: TcpStream,
    unread: Vec<u8>,
}

/// The reason why a client cannot use its connection any longer.
pub(super) enum Ended {
    /// The socket failed, or the broker closed the connection with 320. A fault explains both.
    Lost,
    /// The broker broke its contract.
    Broken(String),
}

impl Connection {
    /// Logs in to a node and opens the channel. The index wraps around.
    pub(super) async fn open(amqp: &AmqpWorkload, node: usize) -> Result<Self, Ended> {
        use connection::AMQPMethod::{Open, StartOk, TuneOk};

        let socket = TcpStream::connect(&amqp.nodes[node % amqp.nodes.len()]).await?;
        socket.set_nodelay(true)?;
        let mut opened = Self { socket, unread: Vec::new() };
        opened.write(AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1())).await?;
        opened.reply().await?;

        let password = String::from_utf8_lossy(&amqp.workload.options.token);
        let response = format!("\0{}\0{password}", amqp.user).into();
        let login = connection::StartOk { mechanism: "PLAIN".into(), response, ..Default::default() };
        opened.call(AMQPClass::Connection(StartOk(login))).await?;

        let limits = connection::TuneOk { channel_max: CHANNEL, frame_max: FRAME_MAX_BYTES, heartbeat: 0 };
        opened.send(AMQPClass::Connection(TuneOk(limits))).await?;
        opened.call(AMQPClass::Connection(Open(connection::Open { virtual_host: "/".into() }))).await?;
        opened.call(AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {}))).await?;
        Ok(opened)
    }

    /// Sends a synchronous method and discards its reply. No confirm or delivery may be due.
    pub(super) async fn call(&mut self, method: AMQPClass) -> Result<(), Ended> {
        self.send(method).await?;
        self.reply().await
    }

    pub(super) async fn send(&mut self, method: AMQPClass) -> Result<(), Ended> {
        let channel = if matches!(method, AMQPClass::Connection(_)) { 0 } else { CHANNEL };
        self.write(AMQPFrame::Method(channel, method)).await
    }

    /// Publishes through the default exchange.
    pub(super) async fn publish(&mut self, queue: &str, body: &[u8]) -> Result<(), Ended> {
        let publish = basic::Publish { routing_key: queue.into(), mandatory: true, ..Default::default() };
        let class_id = publish.get_amqp_class_id();
        let header = AMQPContentHeader { class_id, body_size: body.len() as u64, properties: Default::default() };

        self.send(AMQPClass::Basic(basic::AMQPMethod::Publish(publish))).await?;
        self.write(AMQPFrame::Header(CHANNEL, header)).await?;
        self.write(AMQPFrame::Body(CHANNEL, body.to_vec())).await
    }

    /// Returns the next frame, or `None` at the deadline.
    pub(super) async fn read_until(&mut self, deadline: Instant) -> Result<Option<AMQPFrame>, Ended> {
        let frame = loop {
            match parse_frame(self.unread.as_slice()) {
                Ok((rest, frame)) => {
                    self.unread.drain(..self.unread.len() - rest.len());
                    break frame;
                }
                Err(error) if error.is_incomplete() => {}
                Err(error) => return Err(Ended::Broken(format!("malformed frame: {error:?}"))),
            }

            match tokio::time::timeout_at(deadline.into(), self.socket.read_buf(&mut self.unread)).await {
                Err(_) => return Ok(None),
                Ok(Ok(0) | Err(_)) => return Err(Ended::Lost),
                Ok(Ok(_)) => {}
            }
        };

        match &frame {
            AMQPFrame::Method(_, AMQPClass::Connection(connection::AMQPMethod::Close(close))) => {
                Err(if close.reply_code == CONNECTION_FORCED { Ended::Lost } else { Ended::unexpected(&frame) })
            }
            AMQPFrame::Method(_, AMQPClass::Channel(channel::AMQPMethod::Close(_))) => Err(Ended::unexpected(&frame)),
            _ => Ok(Some(frame)),
        }
    }

    async fn reply(&mut self) -> Result<(), Ended> {
        let frame = self.read_until(Instant::now() + REPLY_TIMEOUT).await?;
        frame.map(drop).ok_or_else(Ended::timed_out)
    }

    async fn write(&mut self, frame: AMQPFrame) -> Result<(), Ended> {
        let bytes = gen_frame(&frame)(Vec::new().into()).expect("the workload's frames are valid").write;
        Ok(self.socket.write_all(&bytes).await?)
    }
}

impl Ended {
    pub(super) fn unexpected(frame: &AMQPFrame) -> Self {
        Self::Broken(format!("unexpected frame {frame:?}"))
    }

    pub(super) fn timed_out() -> Self {
        Self::Broken(format!("the broker neither replied nor closed the connection for {REPLY_TIMEOUT:?}"))
    }

    /// Waits until the client `name` may reconnect, or fails if the broker broke its contract.
    pub(super) async fn back_off(self, name: &str) -> Result {
        if let Self::Broken(why) = self {
            return Err(format!("{name}: {why}").into());
        }
        tokio::time::sleep(BETWEEN_CONNECTS).await;
        Ok(())
    }
}

impl From<std::io::Error> for Ended {
    fn from(_: std::io::Error) -> Self {
        Self::Lost
    }
}

/// Far longer than a node holds a request without a leader, or takes to recover.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const BETWEEN_CONNECTS: Duration = Duration::from_millis(50);
const CHANNEL: u16 = 1;
const CONNECTION_FORCED: u16 = 320;
/// Every body fits into one frame.
const FRAME_MAX_BYTES: u32 = 8_192;
