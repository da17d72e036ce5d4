//! Links: the leader proposes the `Feed` commands, and every node copies the records from its own data.

pub(crate) mod feeds;
