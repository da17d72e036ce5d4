//! Tests of admin queries and operations.

mod ages;
mod changes;
mod crashes;
mod declarations;
mod deletion;
mod old_jobs;
mod operations;
mod saved;
