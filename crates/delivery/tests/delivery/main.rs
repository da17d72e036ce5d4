//! Integration tests of delivery: the guarantees, step budgets, changes of order, and a reference model.

mod budgets;
mod guarantees;
mod model;
mod order_change;
