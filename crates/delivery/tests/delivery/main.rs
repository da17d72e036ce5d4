//! Integration tests of delivery: the guarantees, memory and step budgets, and a reference model.

mod budgets;
mod guarantees;
mod model;
mod order_change;
