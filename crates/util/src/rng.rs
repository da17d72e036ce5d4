//! The seeded random generator of the simulator, the fault injectors and the tests.
//!
//! It is not taken from a library because pinned simulator digests and recorded seeds depend on every number that each method
//! returns, and libraries change how they sample a range between releases.

use std::time::Duration;

/// SplitMix64. It is predictable: never use it for secrets.
///
/// # Source
/// Steele, Lea, Flood: "Fast Splittable Pseudorandom Number Generators", OOPSLA 2014.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// A generator whose output depends only on `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The generator of seed 0, advanced by `position` numbers.
    #[must_use]
    pub const fn at(position: u64) -> Self {
        Self(position.wrapping_mul(GAMMA))
    }

    /// One of several independent generators of a seed. Taking numbers from one stream does not change the others.
    #[must_use]
    pub const fn stream(seed: u64, stream: u64) -> Self {
        Self((seed ^ stream.wrapping_mul(0xD6E8_FEB8_6659_FD93)).wrapping_add(GAMMA))
    }

    /// A new generator that is seeded from this one.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self::at(self.below(u64::MAX))
    }

    /// The next 64 bits.
    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GAMMA);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`, or 0 if `bound` is 0. The modulo bias is too small to matter in a test.
    pub const fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }

    /// A number in `least..=most`.
    pub const fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most.saturating_sub(least) + 1)
    }

    /// A number in `start..end`, or `start` if that range is empty.
    pub fn range(&mut self, start: u64, end: u64) -> u64 {
        start + self.below(end.saturating_sub(start).max(1))
    }

    /// A duration of `start..end` milliseconds.
    pub fn ms(&mut self, start: u64, end: u64) -> Duration {
        Duration::from_millis(self.range(start, end))
    }

    /// A latency with a long tail: `least` plus up to `usual`, and in 5 % of the calls up to 4 or 20 times `usual`.
    pub const fn delay(&mut self, least: u64, usual: u64) -> u64 {
        let spread = match self.below(100) {
            0 => usual * 20,
            1..5 => usual * 4,
            _ => usual,
        };
        least + self.below(spread + 1)
    }

    /// True or false, equally likely.
    pub const fn coin(&mut self) -> bool {
        self.next_u64() & 1 == 1
    }

    /// True once in `times` calls on average; never if `times` is 0.
    pub const fn one_in(&mut self, times: u64) -> bool {
        times > 0 && self.below(times) == 0
    }

    /// True in `share` of 100 calls on average.
    pub const fn percent(&mut self, share: u64) -> bool {
        self.below(100) < share
    }

    /// One element of a slice, or `None` if it is empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(usize::try_from(self.below(items.len() as u64)).ok()?)
    }

    /// One element of a slice.
    ///
    /// # Panics
    /// If the slice is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        self.choose(items).expect("the slice is not empty")
    }
}

const GAMMA: u64 = 0x9E37_79B9_7F4A_7C15;

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn the_output_is_the_reference_sequence_of_splitmix64() {
        let mut rng = Rng::new(0);
        assert_eq!([rng.next_u64(), rng.next_u64()], [0xE220_A839_7B1D_CDAF, 0x6E78_9E6A_A1B9_65F4]);
        assert_eq!(Rng::at(2).next_u64(), rng.next_u64());
    }
}
