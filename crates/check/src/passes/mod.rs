//! The passes over a history: the first checks and evicts finished messages, the second rereads those that a rule still needs.

pub(crate) mod checker;
pub(crate) mod copies;
pub(crate) mod counts;
pub(crate) mod evidence;
pub(crate) mod finish;
pub(crate) mod intake;
pub(crate) mod keys;
pub(crate) mod recent;
pub(crate) mod second_pass;
