//! Integration tests of the node, driven in simulated time on an in-memory disk.

mod ages;
mod alone;
mod changes;
mod checkpoints;
mod crash_everywhere;
mod dead_letters;
mod delay;
mod deletion;
mod flipped_bits;
mod gathering;
mod hot_keys;
mod idempotency;
mod low_disk;
mod one_node;
mod operator;
mod operator_crashes;
mod random_lives;
mod redrive;
mod redrive_lives;
mod regressions;
mod resume;
mod retention;
mod sessions;
mod support;
mod three_nodes;
mod unreadable;
