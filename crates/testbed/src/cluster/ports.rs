//! Port allocation for nodes that restart on the same addresses.
//!
//! The OS could give an ephemeral port to another socket before the node listens or while it is down, so these ports come from a
//! range that most systems leave unused. Each is claimed by binding the UDP port of the same number, which no node needs. Other
//! users of this scheme, in this process or another, then skip it.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use tokio::net::TcpSocket;

use super::StartError;

/// The listen addresses of one node, each as `HOST:PORT`.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// For the wire protocol.
    pub client: String,
    /// For the admin API.
    pub admin: String,
    /// For the other nodes.
    pub peer: String,
    /// For the HTTP API.
    pub http: String,
    /// For the SQS API, if the node turns it on.
    pub sqs: String,
    /// For AMQP, if the node turns it on.
    pub amqp: String,
}

/// Loopback ports that no other reservation gets until this one is dropped.
#[derive(Default)]
pub struct Reservation(Vec<UdpSocket>);

impl Reservation {
    /// Claims the addresses of a node.
    ///
    /// # Errors
    /// As [`Self::port`].
    pub fn addresses(&mut self) -> Result<Addresses, StartError> {
        let mut address = || self.port().map(|port| format!("127.0.0.1:{port}"));
        Ok(Addresses {
            client: address()?,
            admin: address()?,
            peer: address()?,
            http: address()?,
            sqs: address()?,
            amqp: address()?,
        })
    }

    /// Claims any free port.
    ///
    /// # Errors
    /// If no port is free or the process cannot open more sockets.
    pub fn port(&mut self) -> Result<u16, StartError> {
        let begin = (RandomState::new().build_hasher().finish() % u64::from(PORTS)) as u16;
        let mut ports = (0..PORTS).map(|step| FIRST_PORT + (begin + step) % PORTS);
        ports.find(|port| self.try_claim(*port)).ok_or(StartError::NoPorts)
    }

    /// Claims a port if it is free, and returns whether it was.
    pub fn try_claim(&mut self, port: u16) -> bool {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let Ok(mark) = UdpSocket::bind(address) else { return false };

        // Bind as a node does, but do not listen: a child forked by another thread could briefly inherit the socket.
        let Ok(probe) = TcpSocket::new_v4() else { return false };
        let is_free = probe.set_reuseaddr(true).is_ok() && probe.bind(address).is_ok();
        if is_free {
            self.0.push(mark);
        }
        is_free
    }
}

const FIRST_PORT: u16 = 20_000;
const PORTS: u16 = 10_000;
