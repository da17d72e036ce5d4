//! Operating system queries: resource usage, file systems, file limits, ports and random numbers.

pub(crate) mod file_system;
pub(crate) mod machine;
pub(crate) mod open_files;
#[cfg_attr(target_os = "linux", path = "platform/linux.rs")]
#[cfg_attr(target_os = "macos", path = "platform/macos.rs")]
pub(crate) mod platform;
pub(crate) mod ports;
