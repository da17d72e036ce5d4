//! Exchanges on real nodes.

mod commands;
mod http;
mod import;
mod rules;
mod topology;
