//! Tests of credentials, grants and TLS.

mod access;
mod headers;
mod secrets;
mod tls;
