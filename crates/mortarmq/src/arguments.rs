//! Moves connection flags that precede the command to their place after it, as in `mortarmq --context prod topics list`.
//!
//! Clap's global arguments do not fit, because `serve`, `hash-token` and others use the same names with another meaning.

use std::ffi::OsString;

use clap::Command;

/// The long and short names of the flags that may precede the command. Each takes a value.
const FLAGS: [(&str, &str); 5] =
    [("--server", "-s"), ("--admin", "-a"), ("--token", "-t"), ("--tls-ca", "--tls-ca"), ("--context", "-c")];

/// Returns the command line with the connection flags after the command's name.
pub(crate) fn reorder(root: &Command, words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter().peekable();
    let mut line: Vec<OsString> = words.next().into_iter().collect();
    let (mut command, mut moved) = (root, Vec::new());
    while let Some(word) = words.peek().filter(|_| command.has_subcommands()) {
        if let Some((long, has_value)) = flag_of(word) {
            moved.push((long, words.by_ref().take(if has_value { 1 } else { 2 }).collect::<Vec<_>>()));
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            line.extend(words.next());
        } else {
            break;
        }
    }
    let rest: Vec<OsString> = words.collect();
    let takes = |long: &str| command.get_arguments().any(|argument| argument.get_long() == long.strip_prefix("--"));
    // An alias may give both addresses. One alone is never dropped, because the command would then go to the default broker.
    let has_address = moved.iter().any(|(long, _)| matches!(*long, "--server" | "--admin") && takes(long));
    for (long, flag) in moved {
        let is_spare = has_address && matches!(long, "--server" | "--admin") && !takes(long);
        let is_overridden = rest.iter().take_while(|word| *word != "--").filter_map(flag_of).any(|it| it.0 == long);
        if !is_spare && !is_overridden {
            line.extend(flag);
        }
    }
    line.extend(rest);
    line
}

/// The long name of the connection flag that a word is, and whether the word includes the value.
fn flag_of(word: &OsString) -> Option<(&'static str, bool)> {
    let word = word.to_string_lossy();
    let is_it = |(long, short): &&(&str, &str)| {
        word.split('=').next() == Some(long) || (short.len() == 2 && word.starts_with(short))
    };
    FLAGS.iter().find(is_it).map(|(long, short)| (*long, word != *long && word != *short))
}

#[cfg(test)]
mod tests {
    #[test]
    fn connection_flags_move_behind_the_command() {
        for (given, expected) in [
            ("-c prod topics --token=t ls --json", "topics ls -c prod --token=t --json"),
            ("--server a --admin b topics purge t", "topics purge --admin b t"),
            ("--server a topics purge t", "topics purge --server a t"),
            ("-s a pub t x --server b", "pub t x --server b"),
            ("-sa pub t x -sb", "pub t x -sb"),
            ("-s a pub t -- -s", "pub -s a t -- -s"),
            ("hash-token --admin name", "hash-token --admin name"),
        ] {
            let line = super::reorder(&crate::cli::command(), format!("mortarmq {given}").split(' ').map(Into::into));
            assert_eq!(line[1..].join(" ".as_ref()), expected);
        }
    }
}
