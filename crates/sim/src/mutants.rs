//! The names of all planted bugs.

use mortarmq_types::Mutant;

/// The bugs that the released enum [`Mutant`] lacks. Give each a comment that says which rule it breaks.
const LATER: &[&str] = &[];

/// The name of every bug that `mortarmq_types::mutants::choose_named` can select.
pub fn mutant_names() -> impl Iterator<Item = &'static str> {
    Mutant::ALL.iter().map(|mutant| mutant.name()).chain(LATER.iter().copied())
}
