//! Applies a context as a command's argument defaults. The command line takes precedence, then the environment.

use clap::{ArgMatches, Command, FromArgMatches};

use super::{Context, Contexts};
use crate::cli::Cli;
use crate::errors::Failure;
use crate::help;

/// Parses the command line. For commands that contact a broker, the selected context supplies defaults.
///
/// # Errors
/// If the context does not exist or the contexts file cannot be read. On a usage error, clap prints a message and exits
/// the process.
pub(crate) fn parse() -> Result<Cli, Failure> {
    let command = help::command();
    let words = crate::arguments::reorder(&command, std::env::args_os());
    let matches = command.get_matches_from(&words);
    let (path, leaf) = leaf(&matches);
    if !asks_a_broker(leaf) {
        return Ok(typed(&matches));
    }
    let contexts = Contexts::read()?;
    match contexts.pick(wanted(leaf).as_deref())? {
        Some(context) => Ok(typed(&with_defaults(help::command(), &path, context).get_matches_from(words))),
        None => Ok(typed(&matches)),
    }
}

/// The context named on the command line or in the environment.
fn wanted(leaf: &ArgMatches) -> Option<String> {
    leaf.try_get_one::<String>("context").ok().flatten().cloned()
}

/// Only commands that contact a broker have `--context`.
fn asks_a_broker(leaf: &ArgMatches) -> bool {
    leaf.try_contains_id("context").is_ok()
}

fn typed(matches: &ArgMatches) -> Cli {
    Cli::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
}

/// The path of subcommand names, and the matches of the innermost subcommand.
fn leaf(matches: &ArgMatches) -> (Vec<String>, &ArgMatches) {
    let (mut path, mut leaf) = (Vec::new(), matches);
    while let Some((name, inner)) = leaf.subcommand() {
        path.push(name.to_owned());
        leaf = inner;
    }
    (path, leaf)
}

fn with_defaults(command: Command, path: &[String], context: &Context) -> Command {
    if let Some((name, rest)) = path.split_first() {
        return command.mut_subcommand(name, |inner| with_defaults(inner, rest, context));
    }
    command.mut_args(|argument| {
        let value = match argument.get_id().as_str() {
            "server" => &context.server,
            "admin" => &context.admin,
            "token" => &context.token,
            "tls_ca" => &context.tls_ca,
            _ => &None,
        };
        match value {
            Some(value) => argument.default_value(value.clone()).hide_default_value(true),
            None => argument,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{asks_a_broker, leaf, with_defaults};
    use crate::contexts::Context;
    use crate::help;

    #[test]
    fn a_context_fills_what_the_command_line_leaves_out() {
        let text = |text: &str| Some(text.to_owned());
        let context =
            Context { server: text("a:1,b:2"), admin: text("a:3"), token: text("t"), tls_ca: text("/ca.pem") };
        let value = |args: &[&str], name: &str| {
            let matches = help::command().get_matches_from(args);
            let (path, _) = leaf(&matches);
            let matches = with_defaults(help::command(), &path, &context).get_matches_from(args);
            let (_, leaf) = leaf(&matches);
            leaf.get_raw(name).map(|values| values.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join("|"))
        };
        assert_eq!(value(&["mortarmq", "topics", "list"], "server").as_deref(), Some("a:1|b:2"));
        assert_eq!(value(&["mortarmq", "topics", "list", "--server", "c:1"], "server").as_deref(), Some("c:1"));
        assert_eq!(value(&["mortarmq", "balance"], "admin").as_deref(), Some("a:3"));
        assert_eq!(value(&["mortarmq", "balance"], "token").as_deref(), Some("t"));
        assert_eq!(value(&["mortarmq", "balance", "--token", "u"], "token").as_deref(), Some("u"));
        assert_eq!(value(&["mortarmq", "balance"], "tls_ca").as_deref(), Some("/ca.pem"));
    }

    #[test]
    fn only_commands_that_ask_a_broker_read_contexts() {
        let asks = |args: &[&str]| {
            let matches = help::command().get_matches_from(args);
            asks_a_broker(leaf(&matches).1)
        };
        for args in [&["mortarmq", "balance"][..], &["mortarmq", "pub", "a", "b"], &["mortarmq", "topics", "list"]] {
            assert!(asks(args), "{args:?}");
        }
        // `serve` also has `--tls-ca`, and `bench` must only load a broker that was named explicitly.
        for args in [&["mortarmq", "serve"][..], &["mortarmq", "version"], &["mortarmq", "bench"]] {
            assert!(!asks(args), "{args:?}");
        }
    }
}
