//! Command output: rows go to stdout, everything else to stderr.
//!
//! A row is a list of [`Cell`]s under fixed columns. [`Rows`] prints it as TSV on a pipe, as an aligned table on a
//! terminal, or as one JSON object per line. Column order never changes; the tests in `rows.rs` pin the formats.

mod cell;
mod file;
mod messages;
mod numbers;
mod progress;
mod rows;
mod toml;
mod waiting;

pub(crate) use self::toml::toml_for_terminal;
pub(crate) use cell::{Cell, json_for_terminal, json_line};
pub(crate) use file::check_not_input;
pub(crate) use messages::{MessageArgs, MessageRow, Messages};
pub(crate) use mortarmq_text::one_line;
pub(crate) use mortarmq_util::grouped;
pub(crate) use numbers::{YEAR_10000_MS, span, utc};
pub(crate) use progress::Progress;
pub(crate) use rows::{RowArgs, Rows};
pub(crate) use waiting::note_wait;

/// Prints a note on stderr. Unprintable characters other than its line breaks are escaped.
pub(crate) fn note(text: impl std::fmt::Display) {
    styled_note(text.to_string().split('\n').map(one_line).collect::<Vec<_>>().join("\n"));
}

/// Prints a line on stderr with its escape sequences. Write errors are ignored, because they could not be reported anywhere.
pub(crate) fn styled_note(line: impl std::fmt::Display) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Prints a warning on stderr. It may quote user input or a server response.
pub(crate) fn warn(text: impl std::fmt::Display) {
    note(format_args!("warning: {}", one_line(&text.to_string())));
}

/// Prints the one word that says what a command has done.
pub(crate) fn print_result(result: &str, args: RowArgs) -> Result<(), crate::errors::Failure> {
    Rows::listed(&["result"], args).finish_with(vec![Cell::Text(result.to_owned())])
}

/// Quotes a path for use in a printed shell command.
pub(crate) fn shell_word(path: &std::path::Path) -> String {
    let text = path.display().to_string();
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "/._-+,:@".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests {
    use super::shell_word;

    #[test]
    fn a_printed_path_is_one_word_for_the_shell() {
        for (path, word) in [("/a/b-1.pem", "/a/b-1.pem"), ("a b", "'a b'"), ("it's", "'it'\\''s'"), ("$x", "'$x'")] {
            assert_eq!(shell_word(path.as_ref()), word);
        }
    }
}
