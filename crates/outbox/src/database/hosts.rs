//! The hosts of a URL, and their addresses.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use super::socket::{Socket, SocketOptions};
use super::url::Parameters;
use super::{DatabaseError, UrlError};

/// A server that the URL names.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// A host name, an IP address, or the directory of a Unix socket, which starts with `@` in the abstract namespace.
    name: String,
    /// The value of `hostaddr`, which replaces the lookup of the name.
    address: Option<IpAddr>,
    port: u16,
}

/// One way to reach a host.
pub(super) struct Address<'a> {
    host: &'a Host,
    /// `None` for a Unix socket.
    ip: Option<IpAddr>,
}

impl Host {
    /// Takes the parameters `host`, `hostaddr` and `port`. The result has at least one host.
    pub(super) fn take_all(parameters: &mut Parameters) -> Result<Vec<Self>, UrlError> {
        let mut list = |name| -> Result<Vec<String>, UrlError> {
            Ok(parameters.take(name)?.map_or_else(Vec::new, |text| text.split(',').map(str::to_owned).collect()))
        };
        let names = list("host")?;
        let addresses = list("hostaddr")?;
        let ports = list("port")?;

        let count = names.len().max(addresses.len()).max(1);
        let fits = |list: &[String]| list.is_empty() || list.len() == count;
        if !fits(&names) || !fits(&addresses) || !(fits(&ports) || ports.len() == 1) {
            return Err(UrlError::Invalid);
        }

        let mut hosts = Vec::new();
        for index in 0..count {
            let [name, address, port] = [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|text| text.map(String::as_str).filter(|text| !text.is_empty()));
            hosts.push(Self {
                name: name.or(address).unwrap_or_else(|| default_socket()).to_owned(),
                address: address.map(str::parse).transpose().map_err(|_| UrlError::Parameter("hostaddr".to_owned()))?,
                port: port.map_or(Ok(DEFAULT_PORT), |port| port.trim().parse()).map_err(|_| UrlError::Invalid)?,
            });
        }
        Ok(hosts)
    }

    pub(super) fn is_socket(&self) -> bool {
        self.address.is_none() && self.name.starts_with(['/', '@'])
    }

    pub(super) fn is_local(&self) -> bool {
        let is_loopback = self.name == "localhost" || self.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.is_socket() || (is_loopback && self.address.is_none_or(|ip| ip.is_loopback()))
    }

    /// Looks up the addresses, which a failover may have changed. The result has at least one item.
    pub(super) fn resolve(&self) -> Vec<Result<Address<'_>, DatabaseError>> {
        if self.is_socket() || self.address.is_some() {
            return vec![Ok(Address { host: self, ip: self.address })];
        }
        match (self.name.as_str(), self.port).to_socket_addrs() {
            Ok(found) if found.len() > 0 => {
                found.map(|found| Ok(Address { host: self, ip: Some(found.ip()) })).collect()
            }
            Ok(_) => vec![Err(DatabaseError::Lookup(std::io::ErrorKind::NotFound.into()))],
            Err(error) => vec![Err(DatabaseError::Lookup(error))],
        }
    }
}

impl Address<'_> {
    pub(super) fn is_tcp(&self) -> bool {
        self.ip.is_some()
    }

    pub(super) fn host_name(&self) -> &str {
        &self.host.name
    }

    /// The host and the port, as a password file has them.
    pub(super) fn in_password_file(&self) -> (&str, String) {
        (if self.host.name == default_socket() { "localhost" } else { &self.host.name }, self.host.port.to_string())
    }

    pub(super) async fn open(&self, options: &SocketOptions) -> Result<Socket, DatabaseError> {
        let Host { name, port, .. } = self.host;
        if let Some(ip) = self.ip {
            return options.open_tcp((ip, *port).into()).await;
        }
        let directory = name.strip_prefix('@').map_or_else(|| name.clone(), |rest| format!("\0{rest}"));
        options.open_unix(Path::new(&format!("{directory}/.s.PGSQL.{port}"))).await
    }
}

/// The directory in which libpq looks for a socket.
fn default_socket() -> &'static str {
    if Path::new(DEBIAN_SOCKETS).is_dir() { DEBIAN_SOCKETS } else { "/tmp" }
}

const DEBIAN_SOCKETS: &str = "/var/run/postgresql";
const DEFAULT_PORT: u16 = 5432;
