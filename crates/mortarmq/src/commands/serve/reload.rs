//! Reloads the credentials, the peers and the TLS files on SIGHUP.

use mortarmq_server::access::Access;
use mortarmq_server::{Config, ConfigError, Running};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::errors::{Failure, chain};

/// A SIGHUP listener.
pub(super) struct Wish(Signal);

impl Wish {
    /// Installs the signal handler.
    pub(super) fn new() -> Result<Self, Failure> {
        let listen = signal(SignalKind::hangup());
        listen.map(Self).map_err(|error| {
            Failure::local(format!("cannot install the SIGHUP handler: {error}"), "check the system's resource limits")
        })
    }

    /// Waits for the next SIGHUP.
    pub(super) async fn wanted(&mut self) {
        let _ = self.0.recv().await;
    }
}

/// Applies the tokens and users of a configuration that was read again. If it is invalid, the previous ones stay in use.
pub(super) fn credentials(access: &Access, config: Result<Config, ConfigError>) {
    let (tokens, users) = match config {
        Ok(config) => (config.tokens, config.users),
        // This error means that no credentials are left. Removing the last one must still revoke it.
        Err(ConfigError::NotLoopback { .. }) => Default::default(),
        Err(error) => {
            let reason = chain(&error);
            return tracing::error!(reason, "SIGHUP: invalid configuration; the previous tokens and users stay in use");
        }
    };
    let counts = (tokens.len(), users.len());
    access.replace(tokens, users);
    if counts == (0, 0) && !access.is_open() {
        tracing::warn!("SIGHUP: no tokens or users are left; the node still requires credentials until it restarts");
    } else {
        tracing::info!(tokens = counts.0, users = counts.1, "SIGHUP: reloaded tokens and users");
    }
}

/// Applies the peers of a configuration that was read again, and logs the result.
pub(super) fn peers(running: &mut Running, config: &Config) {
    let result = running.reload_peers(config);
    running.set_reload_error(result.as_ref().err().map(|error| chain(error)));

    match result {
        Ok(Some(address)) => {
            tracing::info!(%address, "SIGHUP: listening for peers; add them with mortarmq members add")
        }
        Ok(None) => {}
        Err(error) => {
            tracing::error!(reason = chain(&error), "SIGHUP: cannot apply peers; the previous ones stay in use")
        }
    }
}

/// Reloads the TLS files and logs the result. If a file is invalid, the previous certificate stays in use.
pub(super) fn certificates(running: &Running) {
    match running.reload_tls() {
        Ok(true) => tracing::info!("SIGHUP: reloaded certificates and keys; new connections use them"),
        Ok(false) => tracing::info!("SIGHUP: TLS is not configured; no certificates to reload"),
        Err(error) => {
            let reason = chain(&error);
            tracing::error!(reason, "SIGHUP: cannot load a TLS file; the previous one stays in use");
        }
    }
}
