//! Runs several parsers in one target. The first byte of an input selects the parser.
//!
//! Each parser has valid examples, which replace a corpus: the mutator starts from one now and then. They are checked at
//! startup, so that a changed format fails the target instead of stopping every input at the first check.

use std::alloc::{GlobalAlloc, Layout, System};

/// A parser's properties and examples.
pub struct Parser {
    /// Asserts the properties for an input, and returns whether the parser accepted it.
    pub check: fn(&[u8]) -> bool,
    /// Inputs that the parser accepts.
    pub examples: fn() -> Vec<Vec<u8>>,
}

/// Defines the target from pairs of a check and its examples.
macro_rules! fuzz_parsers {
    ($(($check:expr, $examples:expr)),+ $(,)?) => {
        const PARSERS: &[parsers::Parser] = &[$(parsers::Parser { check: $check, examples: $examples }),+];
        static EXAMPLES: std::sync::LazyLock<Vec<Vec<u8>>> = std::sync::LazyLock::new(|| parsers::examples(PARSERS));

        libfuzzer_sys::fuzz_target!(init: { std::sync::LazyLock::force(&EXAMPLES); }, |input: &[u8]| {
            if let Some((number, rest)) = input.split_first() && let Some(parser) = PARSERS.get(usize::from(*number)) {
                (parser.check)(rest);
            }
        });

        libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
            let example = &EXAMPLES[seed as usize / 64 % EXAMPLES.len()];
            if seed % 64 != 0 || example.len() > max_size {
                return libfuzzer_sys::fuzzer_mutate(data, size, max_size);
            }
            data[..example.len()].copy_from_slice(example);
            example.len()
        });
    };
}
pub(crate) use fuzz_parsers;

/// The examples of all parsers, as inputs of the target.
pub fn examples(parsers: &[Parser]) -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for (number, parser) in (0..).zip(parsers) {
        for example in (parser.examples)() {
            assert!((parser.check)(&example), "parser {number} rejects its example {}", example.escape_ascii());
            inputs.push([&[number], &example[..]].concat());
        }
    }
    inputs
}

/// Fails an allocation whose size came from the input. libFuzzer's `-malloc_limit_mb` works only with a sanitizer.
struct Bounded;

// SAFETY: each call either fails or is passed to the system allocator unchanged.
unsafe impl GlobalAlloc for Bounded {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_BYTES_MAX { std::ptr::null_mut() } else { unsafe { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() > ALLOCATION_BYTES_MAX { std::ptr::null_mut() } else { unsafe { System.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Bounded = Bounded;

/// Above the largest legal input, a peer frame of 72 MiB.
const ALLOCATION_BYTES_MAX: usize = 128 << 20;
