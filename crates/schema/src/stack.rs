//! A larger stack for deep recursion. Callers have 2 MiB, and an overflow would abort the process.

use std::{io, panic, thread};

/// Runs `work` on a temporary thread and waits for it.
pub(crate) fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("schema".to_owned()).stack_size(STACK_BYTES);
        Ok(thread.spawn_scoped(scope, work)?.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
    })
    .map_err(|error: io::Error| format!("cannot start a thread for the check: {error}"))
}

/// The number of nested subschemas that the caller's stack holds in an unoptimized build, with a wide margin.
pub(crate) const INLINE_NESTING_MAX: usize = 128;

/// Leaves 8 KiB for each of 32 nested subschemas on each of 256 payload levels. Untouched pages cost no memory.
const STACK_BYTES: usize = 64 << 20;
