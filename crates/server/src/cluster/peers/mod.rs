//! Peer links: the transport between the shard loop and the other nodes.
//!
//! Each node dials every other node and sends messages only on links it dialed. Two nodes thus have four links: per direction,
//! one for log entries and one for the rest, so that votes, heartbeats and responses never queue behind entries. The dialer
//! first proves that it knows the cluster secret and is addressing this node. Every frame is numbered and has a MAC. With TLS
//! configured, all traffic is encrypted and both ends present a certificate before anything else.
//! Links do not retransmit: the layers above resend whatever they still need after a link breaks.
//!
//! Reading order: `endpoint.rs` (startup), `tls.rs` (encryption), `handshake.rs` (authentication, keys), `mortarmq_transport::mac`
//! (frames), `outgoing.rs` and `incoming.rs` (the links), `directory.rs` and `nodes_file.rs` (whom to dial),
//! `bootstrap.rs` and `report.rs` (cluster bootstrap), `incarnations.rs` (fencing), `metadata.rs` and `status.rs` (peer
//! metadata and link status for operators), `startup_admin.rs` (admin responses during startup).

mod bootstrap;
mod directory;
mod endpoint;
mod handshake;
mod health_report;
mod incarnations;
mod incoming;
mod messages;
mod metadata;
pub(crate) mod nodes_file;
mod outgoing;
mod registries;
mod report;
#[cfg(test)]
mod rig;
mod startup_admin;
mod status;
mod tls;
pub(crate) mod zone_report;

pub use bootstrap::BootstrapError;
pub(crate) use directory::Directory;
pub(crate) use endpoint::{PeerEndpoint, Peers};
pub(crate) use handshake::Secret;
pub(crate) use outgoing::PeerSender;
pub(crate) use startup_admin::{StartupAdmin, WaitReason};
pub(crate) use status::PeerStatuses;
