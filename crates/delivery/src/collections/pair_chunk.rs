//! A `PairSet` chunk of sorted cells. A cell takes 4 bytes if all share their first component (e.g. one member), otherwise 16.
//!
//! # Invariants
//! 1. Cells are in ascending order, and no two occupy the same slot (group of four adjacent sequences).
//! 2. In a `Run` chunk, every cell is at or above the base and less than 2^28 slots from it.

use crate::collections::chunked::{CHUNK_STEP, add, search};

/// Up to four pairs with adjacent sequences. The upper 60 bits select the slot, and each of the lower 4 marks one sequence as
/// present. A cell with none of them set just identifies a slot.
pub(crate) type Cell<A> = (A, u64);

pub(crate) const BITS: u64 = 0b1111;
/// Maximum cells per chunk.
pub(crate) const CHUNK: usize = 64;
/// Exclusive limit on a slot's offset from the base of a `Run`. A cell stores a 28-bit offset and 4 presence bits.
const RUN_PLACES: u64 = 1 << 28;

/// Cells in ascending order.
#[derive(Clone)]
pub(crate) enum Chunk<A> {
    /// All cells share their first component.
    Run {
        first: A,
        base: u64,
        /// Per cell: the offset in slots from the base, and the presence bits.
        cells: Vec<u32>,
    },
    /// The cells can have different first components.
    Mixed(Vec<Cell<A>>),
}

impl<A: Copy + Ord> Chunk<A> {
    pub(crate) fn of(cell: Cell<A>) -> Self {
        Self::Run { first: cell.0, base: cell.1 & !BITS, cells: vec![(cell.1 & BITS) as u32] }
    }

    /// Builds a chunk in the more compact form, with some spare capacity.
    pub(crate) fn from_cells(cells: Vec<Cell<A>>) -> Self {
        if let (Some(&(first, low)), Some(&(last, high))) = (cells.first(), cells.last())
            && first == last
            && (high >> 4) - (low >> 4) < RUN_PLACES
        {
            let base = low & !BITS;
            let mut run = Vec::with_capacity((cells.len() + CHUNK_STEP).min(CHUNK));
            run.extend(cells.iter().map(|cell| packed(base, cell.1)));
            return Self::Run { first, base, cells: run };
        }
        Self::Mixed(cells)
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Run { cells, .. } => cells.len(),
            Self::Mixed(cells) => cells.len(),
        }
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Cell<A> {
        match self {
            Self::Run { first, base, cells } => (*first, unpacked(*base, cells[at])),
            Self::Mixed(cells) => cells[at],
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Cell<A>> {
        (0..self.len()).map(|at| self.get(at))
    }

    /// The index of this slot's cell, or the index where it would be inserted.
    #[inline]
    pub(crate) fn find(&self, place: Cell<A>) -> Result<usize, usize> {
        match self {
            Self::Run { first, base, cells } => {
                if place < (*first, *base) {
                    return Err(0);
                }
                let way = (place.1 >> 4).checked_sub(*base >> 4).filter(|_| place.0 == *first);
                let Some(way) = way.filter(|way| *way < RUN_PLACES) else { return Err(cells.len()) };
                search(cells, |cell| u64::from(cell >> 4).cmp(&way))
            }
            Self::Mixed(cells) => search(cells, |cell| upper(*cell).cmp(&place)),
        }
    }

    /// The number of cells below a slot.
    #[inline]
    pub(crate) fn below(&self, place: Cell<A>) -> usize {
        self.find(place).unwrap_or_else(|at| at)
    }

    /// Sets bits of a cell.
    #[inline]
    pub(crate) fn set(&mut self, at: usize, bits: u64) {
        match self {
            Self::Run { cells, .. } => cells[at] |= bits as u32,
            Self::Mixed(cells) => cells[at].1 |= bits,
        }
    }

    /// Clears bits of a cell, and returns whether any remain set.
    #[inline]
    pub(crate) fn clear(&mut self, at: usize, bits: u64) -> bool {
        match self {
            Self::Run { cells, .. } => cells[at] &= !(bits as u32),
            Self::Mixed(cells) => cells[at].1 &= !bits,
        }
        self.get(at).1 & BITS != 0
    }

    /// Inserts a cell. The caller has checked that the chunk is not full.
    #[inline]
    pub(crate) fn insert(&mut self, at: usize, cell: Cell<A>) {
        match self {
            Self::Mixed(cells) => add(cells, at, cell, CHUNK),
            Self::Run { first, base, cells }
                if cell.0 == *first && cell.1 >= *base && (cell.1 - *base) >> 4 < RUN_PLACES =>
            {
                add(cells, at, packed(*base, cell.1), CHUNK);
            }
            Self::Run { .. } => {
                let mut cells = Vec::with_capacity((self.len() + CHUNK_STEP).min(CHUNK));
                cells.extend(self.iter());
                cells.insert(at, cell);
                // The result is either a `Run` with a lower base or `Mixed`.
                *self = Self::from_cells(cells);
            }
        }
    }

    /// Removes a cell.
    pub(crate) fn remove(&mut self, at: usize) {
        match self {
            Self::Run { cells, .. } => remove(cells, at),
            Self::Mixed(cells) => remove(cells, at),
        }
    }

    /// Splits off the cells from index `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        let room = |cells: usize| (cells + CHUNK_STEP).min(CHUNK);
        match self {
            Self::Run { first, base, cells } => {
                let mut behind = Vec::with_capacity(room(cells.len() - at));
                behind.extend(cells.drain(at..));
                cells.shrink_to(room(at));
                Self::Run { first: *first, base: *base, cells: behind }
            }
            Self::Mixed(cells) => {
                let mut behind = Vec::with_capacity(room(cells.len() - at));
                behind.extend(cells.drain(at..));
                cells.shrink_to(room(at));
                *self = Self::from_cells(std::mem::take(cells));
                Self::from_cells(behind)
            }
        }
    }

    /// Appends the cells of the following chunk.
    pub(crate) fn join(&mut self, behind: &Self) {
        let mut cells = Vec::with_capacity(self.len() + behind.len());
        cells.extend(self.iter().chain(behind.iter()));
        *self = Self::from_cells(cells);
    }
}

#[cfg(test)]
impl<A> Chunk<A> {
    /// The memory allocated for the cells, including spare capacity.
    pub(crate) fn room_bytes(&self) -> usize {
        match self {
            Self::Run { cells, .. } => cells.capacity() * size_of::<u32>(),
            Self::Mixed(cells) => cells.capacity() * size_of::<Cell<A>>(),
        }
    }
}

fn remove<T>(cells: &mut Vec<T>, at: usize) {
    cells.remove(at);
    if cells.capacity() >= cells.len() + 2 * CHUNK_STEP {
        cells.shrink_to(cells.len() + CHUNK_STEP);
    }
}

/// The slot of a cell.
pub(crate) const fn upper<A: Copy>(cell: Cell<A>) -> Cell<A> {
    (cell.0, cell.1 & !BITS)
}

const fn packed(base: u64, cell: u64) -> u32 {
    // Less than 2^32: invariant 2.
    (cell - base) as u32
}

const fn unpacked(base: u64, cell: u32) -> u64 {
    base + cell as u64
}
