//! Port allocation for nodes that restart on the same addresses.
//!
//! The OS could give an ephemeral port to another socket before the node listens or while it is down, so these ports come from a
//! range that most systems leave unused. Each is claimed by binding the UDP port of the same number, which no node needs. Other
//! users of this scheme, in this process or another, then skip it.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};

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
}

impl Addresses {
    /// Claims loopback addresses for the rest of the process.
    ///
    /// # Errors
    /// As [`claim`].
    pub fn claim() -> Result<Self, StartError> {
        let address = || claim().map(|port| format!("127.0.0.1:{port}"));
        Ok(Self { client: address()?, admin: address()?, peer: address()?, http: address()? })
    }
}

/// Claims an unused loopback port for the rest of the process.
///
/// # Errors
/// If no port is free or the process cannot open more sockets.
pub fn claim() -> Result<u16, StartError> {
    let begin = (RandomState::new().build_hasher().finish() % u64::from(PORTS)) as u16;
    let mut ports = (0..PORTS).map(|step| FIRST_PORT + (begin + step) % PORTS);
    ports.find(|port| try_claim(*port)).ok_or(StartError::NoPorts)
}

/// Claims a port if it is free, and returns whether it was.
pub fn try_claim(port: u16) -> bool {
    let Ok(mark) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else { return false };
    // Probe by connecting: a child forked by another thread could briefly inherit a listening socket.
    let is_free = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err();
    if is_free {
        std::mem::forget(mark);
    }
    is_free
}

const FIRST_PORT: u16 = 20_000;
const PORTS: u16 = 10_000;
