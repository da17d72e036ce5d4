//! Parts of a connection's task that the protocols share.

mod receive_budget;
mod wake_flag;

pub use receive_budget::Reservation;
pub use wake_flag::WakeFlag;
