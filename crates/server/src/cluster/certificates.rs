//! The node's TLS certificates, for its listeners and for peer links. Loaded at startup and reloaded on request.

use mortarmq_transport::{Acceptor, FileFault, Mutual, MutualFiles};

use crate::config::{Config, TlsFiles};
use crate::server::StartError;

/// The listener and peer certificates, each if configured.
pub(crate) struct Certificates {
    clients: Option<(Acceptor, TlsFiles)>,
    peers: Option<Peers>,
}

struct Peers {
    mutual: Mutual,
    files: MutualFiles,
    /// This node's host in `peers`.
    host: String,
}

impl Certificates {
    /// Reads the files that the configuration names.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn read(config: &Config) -> Result<Self, StartError> {
        let clients = config.tls.clone().map(|files| {
            let acceptor = Acceptor::from_files(&files.certificate, &files.key).map_err(StartError::Tls);
            acceptor.map(|acceptor| (acceptor, files))
        });
        let mut certificates = Self { clients: clients.transpose()?, peers: None };
        certificates.read_peers(config).map(|()| certificates)
    }

    /// Reads the files for the links between nodes.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn read_peers(&mut self, config: &Config) -> Result<(), StartError> {
        let of_peers = config.cluster.as_ref().and_then(|cluster| cluster.tls_of(config.node_id));
        let peers = of_peers.map(|(files, host)| {
            let (files, host) = (files.clone(), host.to_owned());
            let mutual = Mutual::from_files(&files, &host).map_err(StartError::PeerTls);
            mutual.map(|mutual| Peers { mutual, files, host })
        });
        self.peers = peers.transpose()?;
        Ok(())
    }

    /// The acceptor for the client and admin listeners.
    pub(crate) fn acceptor(&self) -> Option<Acceptor> {
        self.clients.as_ref().map(|(acceptor, _)| acceptor.clone())
    }

    /// For the links between nodes.
    pub(crate) fn peers(&self) -> Option<&Mutual> {
        self.peers.as_ref().map(|peers| &peers.mutual)
    }

    /// Reloads all certificates, or none on an error. Returns `false` if none are configured.
    pub(crate) fn reload(&self) -> Result<bool, FileFault> {
        if let Some(Peers { files, host, .. }) = &self.peers {
            Mutual::check(files, host, std::time::Duration::ZERO)?;
        }
        if let Some((acceptor, files)) = &self.clients {
            acceptor.reload(&files.certificate, &files.key)?;
        }
        if let Some(Peers { mutual, files, host }) = &self.peers {
            mutual.reload(files, host)?;
        }
        Ok(self.clients.is_some() || self.peers.is_some())
    }
}
