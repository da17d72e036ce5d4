//! The compact form of a history that the rules work on: operations, messages and pairs.

pub(crate) mod context;
pub(crate) mod lease;
pub(crate) mod link;
pub(crate) mod location;
pub(crate) mod message;
pub(crate) mod names;
pub(crate) mod operation;
pub(crate) mod pair;
pub(crate) mod span;
pub(crate) mod visibility;
