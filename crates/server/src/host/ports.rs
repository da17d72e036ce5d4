//! Checks that a node's addresses are free, before its start writes anything.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpSocket;

use crate::config::Config;
use crate::server::StartError;

/// Binds every address that the node needs. It does not listen, so clients are still refused at once during a long recovery.
pub(crate) fn check(config: &Config) -> Result<(), StartError> {
    let wanted = [
        ("listen_client", Some(config.listen_client)),
        ("listen_admin", Some(config.listen_admin)),
        ("listen_ws", config.listen_ws),
        ("listen_http", config.listen_http),
        ("listen_sqs", config.listen_sqs.filter(|_| config.is_listen_sqs_set)),
        ("listen_amqp", config.listen_amqp.filter(|_| config.is_listen_amqp_set)),
        ("listen_management", config.listen_management.filter(|_| config.is_listen_management_set)),
        ("listen_peer", config.cluster.as_ref().map(|cluster| cluster.listen_peer)),
    ];
    let mut taken: Vec<(&str, SocketAddr)> = Vec::new();
    for (key, address) in wanted.into_iter().filter_map(|(key, address)| Some((key, address?))) {
        let bound = match taken.iter().find(|(_, other)| *other == address && address.port() != 0) {
            Some((other, _)) => Err(io::Error::new(io::ErrorKind::AddrInUse, format!("{other} has the same address"))),
            None => bind(address),
        };
        bound.map_err(|source| StartError::Bind { key, address, source })?;
        taken.push((key, address));
    }
    Ok(())
}

fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // As the listeners do: connections of an earlier process may linger.
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
