//! Integration tests of the node, driven in simulated time on an in-memory disk.

mod admin;
mod consume;
mod dead_letters;
mod disk;
mod links;
mod one_node;
mod pipeline;
mod regressions;
mod routing;
mod schedules;
mod support;
mod write;
