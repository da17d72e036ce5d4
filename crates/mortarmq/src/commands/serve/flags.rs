//! Generates one flag per configuration key, spelled with dashes. The server crate owns the table of keys.

use std::path::Path;

use clap::{Arg, ArgMatches, Command};
use mortarmq_server::config::{AMQP_PORT, KEYS, Key, Kind, MANAGEMENT_PORT, SQS_PORT, Source, Status};
use mortarmq_text::address::socket;

/// The flags that were given, as key and value.
#[derive(Clone, Debug, Default)]
pub(super) struct Flags {
    /// In the order of the key table.
    pub(super) given: Vec<(String, String)>,
}

impl Flags {
    /// Adds the settings of `--dev`.
    pub(super) fn set_development(&mut self, file: Option<&Path>) {
        for (key, value) in
            [("tokens", "[]"), ("users", "[]"), ("tls_cert", "none"), ("tls_key", "none"), ("admin_password", "none")]
        {
            self.set_default(key, value);
        }
        // A node that is open on purpose keeps its addresses.
        if self.given.iter().any(|(key, value)| key == "allow_anonymous" && value.eq_ignore_ascii_case("true")) {
            return;
        }
        self.set_default("allow_anonymous", "false");
        self.set_loopback("listen_client", "127.0.0.1:7188");
        self.set_loopback("listen_admin", "127.0.0.1:7190");
        self.set_loopback("listen_ws", "off");

        // Override these keys only if they are set: a node starts without a default address of SQS or AMQP that is in use.
        for (key, port) in OPTIONAL_LISTENERS {
            if self.is_set(key, file) {
                self.set_loopback(key, &format!("127.0.0.1:{port}"));
            }
        }
    }

    /// Whether any source sets one of the optional listeners. The others are turned off, because their addresses may fail the load.
    fn is_set(&self, key: &str, file: Option<&Path>) -> bool {
        let mut flags = self.given.clone();
        for (other, _) in OPTIONAL_LISTENERS {
            if other != key {
                flags.push((other.to_owned(), "off".to_owned()));
            }
        }

        let Ok((_, origins)) = super::try_load(file, flags) else { return true };
        origins.iter().any(|origin| origin.key == key && origin.source != Source::Default)
    }

    /// Sets an address, unless it was given, or the environment turns it off or keeps it on loopback.
    fn set_loopback(&mut self, key: &str, default: &str) {
        let is_loopback = |text: &str| socket(text).is_some_and(|address| address.ip().to_canonical().is_loopback());
        if !std::env::var(format!("MORTARMQ_{}", key.to_uppercase()))
            .is_ok_and(|text| text == "off" || is_loopback(&text))
        {
            self.set_default(key, default);
        }
    }

    /// Sets a key, unless it was given.
    fn set_default(&mut self, key: &str, value: &str) {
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
        Status::Unsupported(reason) => (true, reason.to_owned()),
    };
    let argument = Arg::new(key.name);
    // A switch alone means true.
    let argument =
        if key.kind == Kind::Flag { argument.num_args(0..=1).default_missing_value("true") } else { argument };
    argument
        .long(key.name.replace('_', "-"))
        .value_name(if key.name.ends_with("_ms") { "MS" } else { value_name(key.kind) })
        .help(help)
        .hide(is_hidden)
        .help_heading("Configuration")
}

/// The accepted values, for the kinds whose value name does not imply them.
fn accepted(kind: Kind) -> String {
    match kind {
        Kind::Number(low, high) => format!(" [range: {low} to {high}]"),
        Kind::Choice(names) => format!(" [possible values: {}]", names.join(", ")),
        Kind::Bytes(..)
        | Kind::Address
        | Kind::AddressOrOff
        | Kind::Origins
        | Kind::Hosts
        | Kind::Arguments
        | Kind::Path
        | Kind::File
        | Kind::Flag
        | Kind::Tokens
        | Kind::Users
        | Kind::Peers
        | Kind::Url
        | Kind::Region
        | Kind::Zone
        | Kind::Secret(_)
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
        Kind::Choice(..) | Kind::Region | Kind::Zone => "NAME",
        Kind::Url => "URL",
        Kind::Secret(_) | Kind::Password => "SECRET",
        Kind::Tokens | Kind::Users | Kind::Origins | Kind::Hosts | Kind::Arguments | Kind::Peers => "JSON",
    }
}

const OPTIONAL_LISTENERS: [(&str, u16); 4] = [
    ("listen_http", 7191),
    ("listen_sqs", SQS_PORT),
    ("listen_amqp", AMQP_PORT),
    ("listen_management", MANAGEMENT_PORT),
];
