//! Tests of checkpoints, crashes, corruption, retention and a full disk.

mod checkpoints;
mod crash_everywhere;
mod flipped_bits;
mod low_disk;
mod retention;
mod throttle;
mod unreadable;
