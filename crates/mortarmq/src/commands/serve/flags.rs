//! Generates one flag per configuration key, spelled with dashes. The server crate owns the table of keys.

use clap::{Arg, ArgMatches, Command};
use mortarmq_server::config::{KEYS, Key, Kind, Status};

/// The flags that were given, as key and value.
#[derive(Clone, Debug, Default)]
pub(super) struct Flags {
    /// In the order of the key table.
    pub(super) given: Vec<(String, String)>,
}

impl Flags {
    /// Sets a key, unless it was given.
    pub(super) fn set_default(&mut self, key: &str, value: &str) {
        if !self.given.iter().any(|(given, _)| given == key) {
            self.given.push((key.to_owned(), value.to_owned()));
        }
    }
}

impl clap::FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let value = |key: &Key| Some((key.name.to_owned(), matches.get_one::<String>(key.name)?.clone()));
        self.given = KEYS.iter().filter_map(value).collect();
        Ok(())
    }
}

impl clap::Args for Flags {
    fn augment_args(command: Command) -> Command {
        KEYS.iter().fold(command, |command, key| command.arg(flag(key)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn flag(key: &Key) -> Arg {
    let (is_hidden, help) = match key.status {
        Status::Ready => (false, format!("{}{} [default: {}]", key.description, accepted(key.kind), key.default)),
        // Hidden but accepted, so that the error gives the reason instead of reporting an unknown flag.
        Status::NotYet(reason) => (true, reason.to_owned()),
    };
    Arg::new(key.name)
        .long(key.name.replace('_', "-"))
        .value_name(value_name(key.kind))
        .help(help)
        .hide(is_hidden)
        .help_heading("Configuration")
}

/// The accepted values, for the kinds whose value name does not imply them.
fn accepted(kind: Kind) -> String {
    match kind {
        Kind::Number(low, high) => format!(" [range: {low} to {high}]"),
        Kind::Word(names) => format!(" [possible values: {}]", names.join(", ")),
        Kind::Bytes(..)
        | Kind::Address
        | Kind::AddressOrOff
        | Kind::Origins
        | Kind::Hosts
        | Kind::Path
        | Kind::File
        | Kind::Flag
        | Kind::Tokens
        | Kind::Users
        | Kind::Peers
        | Kind::Secret
        | Kind::Password => String::new(),
    }
}

const fn value_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Number(..) => "N",
        Kind::Bytes(..) => "BYTES",
        Kind::Address | Kind::AddressOrOff => "IP:PORT",
        Kind::Path => "DIR",
        Kind::File => "FILE",
        Kind::Flag => "BOOL",
        Kind::Word(..) => "NAME",
        Kind::Secret | Kind::Password => "SECRET",
        Kind::Tokens | Kind::Users | Kind::Origins | Kind::Hosts | Kind::Peers => "JSON",
    }
}
