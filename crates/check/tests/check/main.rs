//! Integration tests of the checker: rule fixtures, random and mutated histories, and reports.

mod checking_page;
mod key_order;
mod mutators;
mod random_histories;
mod reports;
mod rules;
mod support;
mod visibility;
