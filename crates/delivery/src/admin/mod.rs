//! Operations that change a group from outside: purge, seek, redrive and retention.

pub mod drop_reason;
pub mod redrive;
pub mod reposition;
pub mod trim;
