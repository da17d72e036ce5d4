//! The passes over a history: the first checks and forgets finished messages, the second rereads what findings need.

pub(crate) mod checker;
pub(crate) mod counts;
pub(crate) mod evidence;
pub(crate) mod finish;
pub(crate) mod intake;
pub(crate) mod keys;
pub(crate) mod recent;
pub(crate) mod second_pass;
