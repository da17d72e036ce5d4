//! Operating system queries: resource usage, file systems, file limits and random numbers.

pub(crate) mod file_system;
pub(crate) mod machine;
pub(crate) mod open_files;
pub(crate) mod random;
