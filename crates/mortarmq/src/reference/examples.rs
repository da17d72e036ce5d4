//! Checks that every example command in the help, README.md and docs/ parses as a command line of this binary.

use crate::help;

/// Splits a shell line into simple commands, each a list of words. Supports only what the examples use: quotes,
/// backslashes, comments, pipes, lists and redirections. The target of a redirection becomes a command of its own.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut words) = (Vec::new(), Vec::new());
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(characters.next()),
            (None, '\'' | '"') => {
                quote = Some(character);
                word = Some(word.unwrap_or_default());
            }
            (None, '#') if word.is_none() => break,
            (None, ' ') => words.extend(word.take()),
            (None, '|' | ';' | '&' | '<' | '>') => {
                // The 2 in `2>` is a file descriptor, not an argument.
                words.extend(word.take().filter(|word| character != '>' || word != "2"));
                commands.push(std::mem::take(&mut words));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    commands.push(words);
    commands
}

/// The invocations of `mortarmq` in a shell line, without leading variable assignments.
fn invocations(line: &str) -> Vec<Vec<String>> {
    simple_commands(line)
        .into_iter()
        .map(|words| words.into_iter().skip_while(|word| word.contains('=')).collect::<Vec<_>>())
        .filter(|words| words.first().is_some_and(|program| program == "mortarmq"))
        .collect()
}

fn assert_parses(source: &str, words: &[String]) {
    // Clap reports `--help` and `--version` as errors that print to stdout.
    if let Err(error) =
        help::command().try_get_matches_from(crate::arguments::reorder(&help::command(), words.iter().map(Into::into)))
    {
        assert!(!error.use_stderr(), "{source}: {words:?}: {error}");
    }
}

#[test]
fn invocations_are_found_in_pipelines_and_lists() {
    let found = |line: &str| invocations(line).iter().map(|words| words[1..].join(",")).collect::<Vec<_>>();
    assert_eq!(found("cat a | mortarmq pub t 'x | y' \"\" | head # mortarmq b"), ["pub,t,x | y,"]);
    assert_eq!(found("A=1 mortarmq balance 2>&1 && mortarmq pub t \"a\\\"b\" < in > out"), ["balance", "pub,t,a\"b"]);
    assert!(found("echo mortarmq version").is_empty());
}

#[test]
fn every_command_in_the_docs_parses() {
    let mut pages = super::pages_under("docs");
    pages.push("README.md".to_owned());
    let mut seen = 0;
    for page in pages {
        let text = super::read(&page).replace("\\\n", " ");
        for words in text.lines().filter_map(|line| line.trim_start().strip_prefix("$ ")).flat_map(invocations) {
            assert_parses(&page, &words);
            seen += 1;
        }
    }
    assert!(seen > 20, "found only {seen} commands");
}

#[test]
#[ignore = "slow"]
fn every_visible_command_has_an_example_and_every_example_parses() {
    let root = help::command();
    for (name, command) in help::visible_tree(&root) {
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(name == "mortarmq" || text.starts_with("Examples:\n  "), "{name} has no examples");
        let examples: Vec<Vec<String>> = text.lines().flat_map(invocations).collect();
        let path: Vec<String> = name.split(' ').map(str::to_owned).collect();
        assert!(examples.iter().any(|words| words.starts_with(&path)), "no example runs {name}");
        for words in &examples {
            assert_parses(&name, words);
        }
    }
}
