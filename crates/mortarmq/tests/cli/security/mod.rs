//! Tests of credentials, grants and TLS.

mod access;
mod secrets;
mod tls;
