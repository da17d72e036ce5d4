//! A bit set of partition numbers.

use std::ops::BitOr;

/// A set of the partitions of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionSet([u64; WORDS]);

impl PartitionSet {
    /// Whether the set contains a partition.
    #[must_use]
    pub const fn contains(&self, number: usize) -> bool {
        self.0[number / 64] & (1 << (number % 64)) != 0
    }

    /// Adds a partition.
    pub const fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    /// The partitions in ascending order.
    pub fn numbers(self) -> impl Iterator<Item = usize> {
        self.numbers_from(0)
    }

    /// The partitions from `first` on, followed by those below it.
    pub(crate) fn rotated(self, first: usize) -> impl Iterator<Item = usize> {
        self.numbers_from(first).chain(self.numbers().take_while(move |number| *number < first))
    }

    /// The partitions in descending order.
    pub fn descending(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let word = self.0.iter().rposition(|bits| *bits != 0)?;
            let number = word * 64 + self.0[word].ilog2() as usize;
            self.set(number, false);
            Some(number)
        })
    }

    /// Adds or removes a partition.
    pub(crate) const fn set(&mut self, number: usize, is_member: bool) {
        self.0[number / 64] &= !(1 << (number % 64));
        if is_member {
            self.insert(number);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn numbers_from(self, mut next: usize) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            loop {
                let bits = self.0.get(next / 64)? >> (next % 64);
                if bits != 0 {
                    next += bits.trailing_zeros() as usize + 1;
                    return Some(next - 1);
                }
                next = (next / 64 + 1) * 64;
            }
        })
    }
}

impl BitOr for PartitionSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }
}

impl FromIterator<usize> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Self {
        let mut set = Self::default();
        for number in numbers {
            set.insert(number);
        }
        set
    }
}

/// A topic has at most 1,024 partitions.
const WORDS: usize = 1024 / 64;

#[cfg(test)]
mod tests {
    use super::PartitionSet;

    #[test]
    fn rotation_matches_a_full_scan() {
        let numbers = [0, 1, 63, 64, 500, 1023];
        let set = PartitionSet::from_iter(numbers);
        assert!(set.descending().eq(numbers.into_iter().rev()));

        for first in 0..1024 {
            let scan = (first..1024).chain(0..first).filter(|number| numbers.contains(number));
            assert!(set.rotated(first).eq(scan), "from {first}");
        }
    }
}
