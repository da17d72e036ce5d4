//! Compact collections that hold the per-message state.

pub mod chunked;
pub(crate) mod delta_set;
pub(crate) mod leb128;
pub(crate) mod marks;
pub(crate) mod pair_chunk;
pub(crate) mod pair_set;
pub(crate) mod seq_set;
