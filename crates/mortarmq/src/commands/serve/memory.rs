//! Returns freed memory to the operating system while the node is idle.

use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;

/// Prompts the allocator to release the memory that it no longer needs, for as long as the future is polled.
///
/// mimalloc releases memory a second after it was freed, but checks for that only when it frees another of its pages. A node that
/// becomes idle after a burst would keep its peak size. Calling `mi_collect` would need unsafe code.
pub(super) async fn release_periodically() -> Infallible {
    loop {
        tokio::time::sleep(PERIOD).await;
        drop(black_box(Vec::<u8>::with_capacity(OWN_PAGE_BYTES)));
    }
}

const PERIOD: Duration = Duration::from_secs(1);
/// An allocation of this size has an allocator page to itself. It is never written to, so it costs no memory.
const OWN_PAGE_BYTES: usize = 2 << 20;
