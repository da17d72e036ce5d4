//! The protocol-neutral queue service.
