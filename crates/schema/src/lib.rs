//! JSON Schema for topics.
