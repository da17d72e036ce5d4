//! The node's TLS certificates, for its listeners and for peer links. Reloaded when their files change, and on request.

mod watch;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use mortarmq_admin_api::CertificateStatus;
use mortarmq_transport::{Acceptor, FileFault, Mutual, MutualFiles, Validity};

use self::watch::Watcher;
use crate::config::{Config, TlsFiles};
use crate::server::StartError;

/// The listener and peer certificates, each if configured.
#[derive(Default)]
pub(crate) struct Certificates {
    acceptor: Option<Acceptor>,
    peers: Option<Mutual>,
    in_use: CertificatesInUse,
}

/// A shared view of the certificates in use, which includes those of peers that are configured later.
#[derive(Clone, Default)]
pub(crate) struct CertificatesInUse(Arc<Mutex<BTreeMap<&'static str, Arc<FileSet>>>>);

/// Files that are loaded together.
struct FileSet {
    target: Target,
    reload_failed: AtomicBool,
}

enum Target {
    Listeners {
        acceptor: Acceptor,
        files: TlsFiles,
    },
    /// `host` is this node's host in `peers`.
    Peers {
        mutual: Mutual,
        files: MutualFiles,
        host: String,
    },
}

impl Certificates {
    /// Reads the files that the configuration names, and starts to watch them.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn read(config: &Config) -> Result<Self, StartError> {
        let mut certificates = Self::default();
        if let Some(files) = &config.tls {
            let watcher = Watcher::new(vec![files.certificate.clone(), files.key.clone()]);
            let acceptor = Acceptor::from_files(&files.certificate, &files.key).map_err(StartError::Tls)?;
            certificates.acceptor = Some(acceptor.clone());
            certificates.watch(LISTENERS, watcher, Target::Listeners { acceptor, files: files.clone() })?;
        }

        certificates.read_peers(config).map(|()| certificates)
    }

    /// Reads the files for the links between nodes, and starts to watch them.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn read_peers(&mut self, config: &Config) -> Result<(), StartError> {
        let Some((files, host)) = config.cluster.as_ref().and_then(|cluster| cluster.tls_of(config.node_id)) else {
            self.peers = None;
            self.in_use.0.lock().unwrap_or_else(PoisonError::into_inner).remove(PEERS);
            return Ok(());
        };

        let watcher = Watcher::new(vec![files.certificate.clone(), files.key.clone(), files.ca.clone()]);
        let mutual = Mutual::from_files(files, host).map_err(StartError::PeerTls)?;
        self.peers = Some(mutual.clone());
        self.watch(PEERS, watcher, Target::Peers { mutual, files: files.clone(), host: host.to_owned() })
    }

    fn watch(&self, name: &'static str, watcher: Watcher, target: Target) -> Result<(), StartError> {
        let set = Arc::new(FileSet { target, reload_failed: AtomicBool::new(false) });
        watcher.start(Arc::downgrade(&set)).map_err(StartError::Thread)?;
        self.in_use.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name, set);
        Ok(())
    }

    /// The acceptor for the client and admin listeners.
    pub(crate) fn acceptor(&self) -> Option<Acceptor> {
        self.acceptor.clone()
    }

    /// For the links between nodes.
    pub(crate) fn peers(&self) -> Option<&Mutual> {
        self.peers.as_ref()
    }

    pub(crate) fn in_use(&self) -> CertificatesInUse {
        self.in_use.clone()
    }

    /// Reloads all certificates, or none on an error. Returns `false` if none are configured.
    pub(crate) fn reload(&self) -> Result<bool, FileFault> {
        let sets = self.in_use.sets();
        for set in &sets {
            if let Target::Peers { files, host, .. } = &set.target {
                Mutual::from_files(files, host)?;
            }
        }

        for set in &sets {
            set.reload()?;
        }
        Ok(!sets.is_empty())
    }
}

impl CertificatesInUse {
    pub(crate) fn statuses(&self) -> Vec<CertificateStatus> {
        let mut statuses = Vec::new();
        for set in self.sets() {
            statuses.extend(set.validities().into_iter().map(|(name, validity)| CertificateStatus {
                name: name.to_owned(),
                not_before: validity.not_before_s,
                not_after: validity.not_after_s,
                reload_failed: set.reload_failed.load(Ordering::Relaxed),
            }));
        }
        statuses
    }

    /// The listeners' files, then the peers'.
    fn sets(&self) -> Vec<Arc<FileSet>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

impl FileSet {
    fn reload(&self) -> Result<(), FileFault> {
        let result = match &self.target {
            Target::Listeners { acceptor, files } => acceptor.reload(&files.certificate, &files.key),
            Target::Peers { mutual, files, host } => mutual.reload(files, host),
        };
        self.reload_failed.store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// The dates of the certificates in use, by configuration key.
    fn validities(&self) -> Vec<(&'static str, Validity)> {
        match &self.target {
            Target::Listeners { acceptor, .. } => vec![("tls_cert", acceptor.validity())],
            Target::Peers { mutual, .. } => {
                vec![("peer_tls_cert", mutual.validity()), ("peer_tls_ca", mutual.ca_validity())]
            }
        }
    }
}

const LISTENERS: &str = "listeners";
const PEERS: &str = "peers";
