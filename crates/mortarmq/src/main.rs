//! `mortarmq`: the broker and its tools in one binary. [`cli`] is the command tree and [`help`] lays out its help; each
//! command has a file in [`commands`] with its arguments and `run`. Commands that publish or consume use the wire
//! protocol ([`session`]), other broker commands the admin API ([`admin`]). Connection settings may come from
//! [`contexts`]. Rows go to stdout through [`output`], everything else to stderr; [`errors`] defines failures and exit
//! codes. `settings`, `values`, `tls`, `tokens`, `password` and `confirm` hold shared arguments, and `arguments` lets
//! connection flags precede the command. `child` runs nodes as child processes. `bench`
//! has the measurement tools and `baseline` the servers that the broker is compared with. `reference` (tests only)
//! generates and checks docs/reference.

mod admin;
mod arguments;
mod baseline;
mod bench;
mod child;
mod cli;
mod commands;
mod confirm;
mod contexts;
mod errors;
mod help;
mod output;
mod password;
#[cfg(test)]
mod reference;
mod session;
mod settings;
mod tls;
mod tokens;
mod values;

use std::process::ExitCode;

/// mimalloc returns memory to the OS after a burst of large messages. The system allocator keeps it until the process
/// exits. It is built not to request huge pages, because each partly used one counts as 2 MiB of resident memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match contexts::parse().and_then(cli::Cli::run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
