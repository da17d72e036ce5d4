//! The types that a driver exchanges with a node: configuration, requests, replies and outputs.

pub(crate) mod address;
pub(crate) mod announcement;
pub(crate) mod call_frame;
pub(crate) mod catch_up;
pub(crate) mod config;
pub(crate) mod copies;
pub(crate) mod error;
pub(crate) mod options;
pub(crate) mod output;
pub(crate) mod peer_frame;
pub(crate) mod reply;
pub mod views;
