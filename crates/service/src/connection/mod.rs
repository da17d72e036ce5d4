//! Parts of a connection's task that the protocols share, and the list of all connections.

mod cluster;
mod receive_budget;
mod registry;
mod share;
mod wake_flag;

pub use cluster::{OtherRegistries, RegistryResponse};
pub(crate) use receive_budget::ReceiveBudget;
pub use registry::{ConnectionKey, Registration, Registry, RegistryRequest};
pub use share::Share;
pub use wake_flag::WakeFlag;
