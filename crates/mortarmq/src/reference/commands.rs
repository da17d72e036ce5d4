//! Generates docs/reference/cli.md from the help of every command.

use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Args, Command};

use crate::admin::AdminArgs;
use crate::help;
use crate::output::RowArgs;
use crate::session::ServerArgs;

const HEAD: &str = r"# Commands

This page is generated from `mortarmq COMMAND --help`. `KEY=VALUE` arguments take the keys in [settings](settings.md).
`serve` also accepts the [configuration](configuration.md) keys as flags, spelled with dashes.

## Output

Rows go to stdout and everything else to stderr. An error is two lines: the cause, then the remedy.

- A terminal gets an aligned table with a header, color (unless `NO_COLOR` is set) and progress bars. Commands that delete,
  purge, detach or seek ask for confirmation there, unless you pass `--yes`.
- A pipe gets TSV without a header, flushed after each row. Tab, newline and backslash are escaped as `\t`, `\n` and
  `\\`, and other control characters, bidirectional controls and bytes that are not UTF-8 as `\xNN`. A missing value is `-`.
  The column order is stable.
- `--json` prints one object per line, keyed by column. A key or value that is not UTF-8 becomes `key_base64` or
  `value_base64`.

## Values and files

These forms also work in the configuration, in settings and in a topology.

| Value | Forms |
|---|---|
| Duration | `500ms`, `30s`, `2h`, `1h30m`, `7d`. A plain number has the unit in the name of its flag or key. If the name has none, it is seconds where the help shows `DURATION`, and is refused where it shows `MS`. |
| Size | `4096`, `64KiB` or `1GiB` (powers of 1024), `10MB` (powers of 1000) |
| Address | `HOST:PORT`, or `HOST` for the default port. A URL without a port has the port of its scheme. |
| Text file | UTF-8, or UTF-16 with a byte order mark, with LF or CRLF. Other encodings are rejected. |

## Exit codes

| Code | Meaning |
|---|---|
| 0 | Success, or the reader closed stdout |
| 1 | A check or a local operation failed |
| 2 | Invalid arguments |
| 3 | The broker is unreachable, or the outcome is unknown |
| 4 | The broker rejected the request |

## Selecting a broker

A broker has a client address (`--server`) and an admin address (`--admin`). Each comes from a flag, else the environment, else the
[context](#context), else the default. Every command with client or admin flags accepts both, and the one that ranks higher selects the broker.

- A command that needs the other address first checks, without a token, that both are one cluster. It exits with 2 if they are not,
  and with 3 if one does not respond.
- With `--context`, it also exits with 2 if the environment names another cluster.
- A context's token goes only to the context's addresses and to other nodes of their cluster, unless the context has no address.

## Shared flags

Each usage line names the sets that the command accepts. The client and admin flags may also precede the command.

| Flag | Set | Meaning |
|---|---|---|
";

/// Flags that many commands accept, documented once at the top of the page.
struct FlagSet {
    name: &'static str,
    flags: Vec<Arg>,
}

impl FlagSet {
    fn of<T: Args>(name: &'static str) -> Self {
        Self { name, flags: T::augment_args(Command::new(name)).get_arguments().cloned().collect() }
    }

    /// Also compares the help, because some commands use the same flag name with another meaning.
    fn contains(&self, argument: &Arg) -> bool {
        self.flags.iter().any(|flag| flag.get_long() == argument.get_long() && flag.get_help() == argument.get_help())
    }

    fn is_accepted_by(&self, command: &Command) -> bool {
        command.get_arguments().filter(|argument| self.contains(argument)).count() == self.flags.len()
    }
}

/// The paragraphs of a help text, each ending in punctuation.
fn paragraphs(text: Option<&StyledStr>) -> Vec<String> {
    let text = text.map(ToString::to_string).unwrap_or_default();
    let finish = |text: &str| if text.ends_with(['.', ':']) { text.to_owned() } else { format!("{text}.") };
    text.split("\n\n").filter(|text| !text.is_empty()).map(finish).collect()
}

/// An argument as it is typed: `TOPIC`, `--lines` or `--count N`.
fn syntax(argument: &Arg) -> String {
    let value = argument.get_value_names().and_then(|names| names.first()).map_or("VALUE", |name| name.as_str());
    match argument.get_long() {
        None => value.to_owned(),
        Some(long) if argument.get_action().takes_values() => format!("--{long} {value}"),
        Some(long) => format!("--{long}"),
    }
}

/// An argument as its help names it: `-n, --count N`.
fn label(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    format!("`{short}{}`", syntax(argument))
}

/// An argument's help, followed by its possible values, default and environment variable.
fn meaning(argument: &Arg) -> String {
    let mut parts = paragraphs(argument.get_long_help().or(argument.get_help()));
    parts.extend(argument.get_visible_aliases().into_iter().flatten().map(|alias| format!("Alias: `--{alias}`.")));
    if argument.get_action().takes_values() {
        let values: Vec<_> = visible_values(argument).map(|value| format!("`{}`", value.get_name())).collect();
        if visible_values(argument).any(|value| value.get_help().is_none()) {
            parts.push(format!("Values: {}.", values.join(", ")));
        }
        let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() && !argument.is_hide_default_value_set() {
            parts.push(format!("Default: {}.", defaults.join(",")));
        }
    }
    parts.extend(argument.get_env().map(|name| format!("Environment: `{}`.", name.display())));
    parts.join(" ")
}

fn visible_values(argument: &Arg) -> impl Iterator<Item = clap::builder::PossibleValue> {
    let values = if argument.is_hide_possible_values_set() { Vec::new() } else { argument.get_possible_values() };
    values.into_iter().filter(|value| !value.is_hide_set())
}

fn write_shared_flags(sets: &[FlagSet], page: &mut String) {
    for (index, set) in sets.iter().enumerate() {
        for flag in set.flags.iter().filter(|flag| !sets[..index].iter().any(|earlier| earlier.contains(flag))) {
            let names: Vec<&str> = sets.iter().filter(|set| set.contains(flag)).map(|set| set.name).collect();
            let _ = writeln!(page, "| {} | {} | {} |", label(flag), names.join(", "), super::cell(&meaning(flag)));
        }
    }
}

/// The usage line: positionals and required flags, then placeholders for the optional flags.
fn usage(name: &str, arguments: &[&Arg], sets: &[&FlagSet]) -> String {
    let mut words = vec![name.to_owned()];
    for argument in arguments.iter().filter(|argument| argument.is_positional() || argument.is_required_set()) {
        let dots = if matches!(argument.get_action(), ArgAction::Append) { "..." } else { "" };
        let word = format!("{}{dots}", syntax(argument));
        words.push(if argument.is_required_set() { word } else { format!("[{word}]") });
    }
    if arguments.iter().any(|argument| !argument.is_positional() && !argument.is_required_set()) {
        words.push("[flags]".to_owned());
    }
    words.extend(sets.iter().map(|set| format!("[{} flags]", set.name)));
    words.join(" ")
}

/// An argument's item in a list, with a nested item for each value that has help.
fn item(argument: &Arg) -> String {
    let mut item = format!("- {}: {}\n", label(argument), meaning(argument));
    for value in visible_values(argument) {
        if let Some(help) = value.get_help() {
            let _ = writeln!(item, "  - `{}`: {help}.", value.get_name());
        }
    }
    item
}

/// Whether the usage line says all that an argument's help does, as for `TOPIC` and "Topic name".
fn is_evident(argument: &Arg) -> bool {
    argument.is_positional() && meaning(argument).split(' ').skip(1).eq(["name."])
}

/// The items that the subcommands of one command have listed so far, by subcommand.
type Listed = Vec<(String, Vec<String>)>;

/// Lists a command's arguments. For those that an earlier subcommand has explained, it links there if there are several.
fn write_arguments(name: &str, arguments: &[&Arg], listed: &mut Listed, page: &mut String) {
    let mut own: Vec<&Arg> = arguments.iter().copied().filter(|argument| !is_evident(argument)).collect();
    if own.is_empty() {
        return;
    }

    let shared_with = |items: &[String]| own.iter().filter(|argument| items.contains(&item(argument))).count();
    let closest = listed.iter().rev().max_by_key(|(_, items)| shared_with(items));
    let mut link = String::new();
    if let Some((other, items)) = closest.filter(|(_, items)| shared_with(items) > 1) {
        let shared = own.extract_if(.., |argument| items.contains(&item(argument)));
        let labels: Vec<String> = shared.map(label).collect();
        link = format!("- {}: As in [{other}](#{}).\n", labels.join(", "), other.replace(' ', "-"));
    }

    let items: Vec<String> = own.into_iter().map(item).collect();
    let _ = writeln!(page, "{}{link}", items.concat());
    listed.push((name.to_owned(), items));
}

fn write_command(name: &str, command: &Command, sets: &[FlagSet], listed: &mut Listed, page: &mut String) {
    let sets: Vec<&FlagSet> = sets.iter().filter(|set| set.is_accepted_by(command)).collect();
    let mut arguments: Vec<&Arg> = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && argument.get_id() != "help")
        // Configuration keys have their own page.
        .filter(|argument| argument.get_help_heading() != Some("Configuration"))
        .filter(|argument| !sets.iter().any(|set| set.contains(argument)))
        .collect();
    arguments.sort_by_key(|argument| !argument.is_positional());
    // A command that only groups subcommands gets a section only if it has long help.
    let is_parent = command.is_subcommand_required_set();
    if is_parent && command.get_long_about().is_none() {
        return;
    }
    let about = paragraphs(command.get_long_about().or(command.get_about()));
    let _ = writeln!(page, "\n### {name}\n\n{}", about.join("\n\n"));
    if is_parent {
        return;
    }
    let _ = writeln!(page, "\n    mortarmq {}\n", usage(name, &arguments, &sets));
    write_arguments(name, &arguments, listed, page);
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let examples: Vec<&str> = examples.lines().skip(1).map(str::trim).collect();
    let _ = match examples.as_slice() {
        [example] => writeln!(page, "Example: `{example}`"),
        several => writeln!(page, "Examples:\n\n    {}", several.join("\n    ")),
    };
}

#[test]
fn every_command_and_flag_is_on_the_page_and_nothing_else() {
    let mut root = help::command();
    root.build();
    let sets =
        [FlagSet::of::<ServerArgs>("client"), FlagSet::of::<AdminArgs>("admin"), FlagSet::of::<RowArgs>("output")];
    let mut page = HEAD.to_owned();
    write_shared_flags(&sets, &mut page);
    let aliases = crate::cli::ALIASES.chunk_by(|one, next| one.1 == next.1).map(|sharing| {
        let names: Vec<_> = sharing.iter().map(|(name, _)| *name).collect();
        format!("`{}` for `{}`", sharing[0].1.join("` or `"), names.join("` and `"))
    });
    let _ = writeln!(page, "\nCommands have aliases: {}.", aliases.collect::<Vec<_>>().join(", "));
    for (heading, names) in help::GROUPS {
        let _ = writeln!(page, "\n## {heading}");
        for top in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let mut listed = Listed::new();
            for (name, command) in help::visible_tree(top) {
                write_command(&name, command, &sets, &mut listed, &mut page);
            }
        }
    }
    super::holds("docs/reference/cli.md", &page);
}
