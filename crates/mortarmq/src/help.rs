//! Adds the help layout that clap's derive macros cannot express: subcommand headings and a literal `{n}`.

use std::fmt::Write as _;

use clap::Command;
use clap::builder::StyledStr;

/// The headings of `mortarmq --help` and docs/reference/cli.md, each with its commands in display order.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Tasks", &["tasks", "workers", "jobs"]),
    ("Messages", &["pub", "sub", "peek", "dlq", "outbox"]),
    ("Topics and groups", &["topics", "groups", "exchanges", "schemas", "schedules", "defaults", "topology"]),
    ("Running a node", &["serve", "local-cluster", "init", "config", "hash-token", "hash-password", "sqs-key"]),
    ("Cluster", &["broker", "leader", "members", "shards", "users", "backup", "restore"]),
    ("Diagnosis", &["top", "balance", "trace", "connections", "doctor", "verify", "explain"]),
    ("Testing", &["demo", "bench", "soak", "check", "history", "sim"]),
    ("Other", &["context", "completion", "man", "version"]),
];

const GETTING_STARTED: &str = "Getting started:
  mortarmq serve --dev    # leave it running in another terminal
  mortarmq topics create orders
  mortarmq pub orders hello
  mortarmq sub orders --group billing --count 1

--server, --admin, --token, --tls-ca and --context may also precede the command.
Run `mortarmq COMMAND --help` for details and examples.";

/// The command tree with its complete help. The parser and the reference generator both use it.
pub(crate) fn command() -> Command {
    let command = crate::cli::command();
    let template = template(&command);
    command.help_template(template).after_help(GETTING_STARTED).mut_subcommand("pub", keep_placeholders)
}

/// Clap's default template, with the subcommands listed under the headings of [`GROUPS`].
fn template(command: &Command) -> String {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or(0);
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "{header}{heading}:{header:#}");
        for name in *names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
        text.push('\n');
    }
    let _ = write!(text, "{header}Options:{header:#}\n{{options}}{{after-help}}");
    text
}

/// Preserves `{n}` in a command's examples and argument help.
fn keep_placeholders(command: Command) -> Command {
    let examples = command.get_after_help().map(escape_placeholder).unwrap_or_default();
    command.after_help(examples).mut_args(|argument| {
        let help = argument.get_help().map(escape_placeholder).unwrap_or_default();
        argument.help(help)
    })
}

/// Clap replaces `{n}` in help text with a line break and offers no escape. An ANSI reset after the brace prevents the
/// match. It is invisible on a terminal, and clap strips it from all other output.
fn escape_placeholder(text: &StyledStr) -> String {
    text.to_string().replace("{n}", "{\x1b[0mn}")
}

/// `command` and its visible subcommands at every depth, parents first, each with its full name.
#[cfg(test)]
pub(crate) fn visible_tree(command: &Command) -> Vec<(String, &Command)> {
    let name = command.get_name();
    let mut found = vec![(name.to_owned(), command)];
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        found.extend(visible_tree(child).into_iter().map(|(path, inner)| (format!("{name} {path}"), inner)));
    }
    found
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::{GROUPS, command, visible_tree};

    /// The help that a command line prints, without wrapping.
    fn rendered(args: &[&str]) -> String {
        let error = command().term_width(0).try_get_matches_from(args).expect_err("help ends parsing");
        assert_eq!(error.kind(), ErrorKind::DisplayHelp);
        error.to_string()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = command();
        let mut visible: Vec<&str> =
            root.get_subcommands().filter(|child| !child.is_hide_set()).map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn top_level_help_lists_each_summary_under_its_heading() {
        let (root, help) = (command(), rendered(&["mortarmq", "--help"]));
        for (heading, names) in GROUPS {
            let title = format!("{heading}:");
            let lines = help.lines().skip_while(|line| *line != title).skip(1).take_while(|line| !line.is_empty());
            let lines: Vec<&str> = lines.collect();
            assert_eq!(lines.len(), names.len(), "{heading}: {help}");
            for (line, name) in lines.iter().zip(*names) {
                let about = root.find_subcommand(name).and_then(clap::Command::get_about).expect("a summary");
                assert!(line.starts_with(&format!("  {name} ")) && line.ends_with(&about.to_string()), "{line}");
            }
        }
        assert!(help.contains("--version") && help.contains("\n\nGetting started:\n"), "{help}");
    }

    #[test]
    fn every_visible_command_has_a_summary_and_every_visible_argument_has_help() {
        let root = command();
        for (name, command) in visible_tree(&root) {
            let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert_eq!(summary.lines().count(), 1, "{name} needs a one-line summary");
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(!help.is_empty(), "{name}: {} has no help", argument.get_id());
            }
        }
    }

    #[test]
    fn pub_help_shows_the_number_placeholder() {
        for flag in ["-h", "--help"] {
            let help = rendered(&["mortarmq", "pub", flag]);
            for text in ["{n} is replaced", "{n} works as in VALUE", "'order {n}'"] {
                assert!(help.contains(text), "{flag} lacks {text:?}: {help}");
            }
        }
    }
}
