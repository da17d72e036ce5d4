//! Listen address validation: without credentials, only loopback addresses are allowed, unless the node is open on purpose.

use std::net::{Ipv4Addr, SocketAddr};

use super::ConfigError;

/// The addresses that a node may listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BindScope {
    /// Only loopback.
    Loopback,
    /// Any address.
    Any,
    /// Any address, and all interfaces by default. A container's published ports do not reach its loopback address.
    Everywhere,
}

impl BindScope {
    pub(super) const fn new(has_credentials: bool, allow_anonymous: bool) -> Self {
        match (has_credentials, allow_anonymous) {
            (true, _) => Self::Any,
            (false, true) => Self::Everywhere,
            (false, false) => Self::Loopback,
        }
    }
}

/// Rejects an address that is out of scope. Every default address is on loopback, unless the node is open on purpose.
///
/// # Source
/// docs/reference/security.md.
pub(super) fn check(
    key: &'static str,
    address: SocketAddr,
    is_set: bool,
    scope: BindScope,
) -> Result<SocketAddr, ConfigError> {
    match (scope, is_set) {
        (BindScope::Everywhere, false) => Ok((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        // `::ffff:127.0.0.1` is loopback too.
        (BindScope::Loopback, _) if !address.ip().to_canonical().is_loopback() => {
            Err(ConfigError::NotLoopback { key, address })
        }
        (BindScope::Loopback | BindScope::Any, _) | (BindScope::Everywhere, true) => Ok(address),
    }
}
