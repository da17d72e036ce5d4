//! Tests of credentials, grants and TLS.

mod access;
mod headers;
mod renewal;
mod secrets;
mod tls;
