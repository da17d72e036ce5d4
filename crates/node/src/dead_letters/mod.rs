//! Dead letters: copying messages into the dead-letter topic, reading them, and redrives.

pub(crate) mod copies;
pub(crate) mod envelope;
pub(crate) mod redrives;
