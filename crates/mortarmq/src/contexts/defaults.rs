//! Applies a context as a command's argument defaults. The command line takes precedence, then the environment.

use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches};

use super::addresses::{Listener, Selection};
use super::{Context, Contexts};
use crate::cli::Cli;
use crate::errors::Failure;
use crate::help;
use crate::output::warn;

/// Parses the command line. For commands that contact a broker, the selected context supplies defaults.
///
/// # Errors
/// If the context does not exist, the contexts file cannot be read, or the addresses may be those of two brokers. On a usage
/// error, clap prints a message and exits the process.
pub(crate) fn parse() -> Result<Cli, Failure> {
    let declared = help::command();
    let root = with_both_addresses(declared.clone());
    let words = crate::arguments::reorder(&root, std::env::args_os());
    crate::commands::outbox::check_arguments(&words)?;
    let given = root.clone().get_matches_from(&words);
    let (path, flags) = leaf(&given);
    let command = subcommand(&declared, &path);
    crate::values::require_units(command, flags, &words)?;

    let used = used_listeners(command, &path, flags);
    if used.is_empty() {
        return Ok(typed(&given));
    }

    let name = flags.get_one::<String>("context").map(String::as_str);
    let context = Contexts::read()?.pick(name)?.cloned().unwrap_or_default();
    let parse_with = |context: &Context| with_defaults(root.clone(), &path, context).get_matches_from(&words);
    let matches = parse_with(&context);
    let selection = Selection { matches: flags, context: &context, tls: typed(leaf(&matches).1), used };
    selection.check()?;

    if flags.value_source("context") == Some(ValueSource::CommandLine) {
        selection.check_environment()?;
    }
    if context.token.is_some()
        && !flags.contains_id("token")
        && let Some(reason) = selection.reason_to_withhold_token()
    {
        warn(format_args!("the context's token is not sent, because {reason}"));
        return Ok(typed(&parse_with(&Context { token: None, ..context })));
    }
    Ok(typed(&matches))
}

/// Lets every command that contacts a broker accept the address that it does not connect to, which also selects the broker.
fn with_both_addresses(mut command: Command) -> Command {
    for listener in Listener::ALL {
        let id = listener.to_string();
        if has_argument(&command, "context") && !has_argument(&command, &id) {
            let argument = Arg::new(&id).long(&id).short(id.chars().next()).env(listener.variable());
            command = command.arg(argument.value_parser(ValueParser::os_string()).hide(true));
        }
    }
    command.mut_subcommands(with_both_addresses)
}

fn subcommand<'a>(root: &'a Command, path: &[String]) -> &'a Command {
    path.iter().fold(root, |outer, name| outer.find_subcommand(name).expect("clap has matched it"))
}

/// The listeners that a command line connects to, at the addresses that a context can supply.
fn used_listeners(command: &Command, path: &[String], flags: &ArgMatches) -> &'static [Listener] {
    match path.join(" ").as_str() {
        _ if !has_argument(command, "context") => &[],
        "doctor" if flags.contains_id("config") || flags.contains_id("data_dir") => &[],
        "broker ready" if flags.get_flag("local") => &[],
        "topics create" if flags.contains_id("parent") => &[Listener::Admin],
        "pub" if flags.contains_id("exchange") => &[Listener::Admin],
        "topics list" if flags.get_flag("partial") => &[Listener::Admin],
        "topics create" | "topics list" | "pub" => &[Listener::Server],
        _ if !has_argument(command, "server") => &[Listener::Admin],
        _ if !has_argument(command, "admin") => &[Listener::Server],
        _ => &Listener::ALL,
    }
}

/// `ArgMatches` cannot tell this: it rejects an unknown id only in a build with debug assertions.
fn has_argument(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_id() == id)
}

fn typed<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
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
    use super::{leaf, used_listeners, with_both_addresses, with_defaults};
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
    fn added_address_flags_do_not_collide() {
        with_both_addresses(help::command()).debug_assert();
    }

    #[test]
    fn only_commands_that_ask_a_broker_read_contexts() {
        let asks = |args: &[&str]| {
            let matches = help::command().get_matches_from(args);
            let (path, flags) = leaf(&matches);
            !used_listeners(super::subcommand(&help::command(), &path), &path, flags).is_empty()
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
