//! Returns the memory of a past burst to the operating system.

/// Prompts the allocator to release the pages that have been unused for a while.
///
/// mimalloc looks for them only when another of its pages becomes free, which may never happen on an idle node. A large block
/// has a page of its own, and costs no memory while it is untouched. Calling `mi_collect` instead would need unsafe code.
pub(crate) fn release_unused_memory() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BLOCK_BYTES)));
}

const LARGE_BLOCK_BYTES: usize = 2 << 20;
