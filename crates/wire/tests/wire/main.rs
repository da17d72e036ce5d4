//! Integration tests of the wire codec: golden vectors and properties.

mod common;
mod properties;
mod vectors;
