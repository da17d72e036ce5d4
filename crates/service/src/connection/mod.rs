//! Parts of a connection's task that the protocols share.

mod receive_budget;
mod share;
mod wake_flag;

pub(crate) use receive_budget::ReceiveBudget;
pub use share::Share;
pub use wake_flag::WakeFlag;
