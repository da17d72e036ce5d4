//! `completion SHELL`: prints a completion script for the shell to source.

use std::io::Write;

use clap_complete::Shell;

use crate::errors::Failure;

/// Print a shell completion script
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq completion bash > mortarmq.bash")]
pub(crate) struct Args {
    /// Target shell
    shell: Known,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Known {
    Bash,
    Zsh,
    Fish,
}

/// Prints the script.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    std::io::stdout().write_all(&script(args.shell)).map_err(Failure::from_stdout)
}

/// Generates into memory, because the generator panics on a closed pipe.
fn script(shell: Known) -> Vec<u8> {
    let shell = match shell {
        Known::Bash => Shell::Bash,
        Known::Zsh => Shell::Zsh,
        Known::Fish => Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut crate::cli::command(), "mortarmq", &mut script);
    script
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::{Known, script};

    /// Collects every command and flag name, with `flag` as the prefix of flags (`-l ` in fish).
    fn names(command: &Command, flag: &str, found: &mut Vec<String>) {
        for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
            found.push(inner.get_name().to_owned());
            names(inner, flag, found);
        }
        let flags = command.get_arguments().filter(|argument| !argument.is_hide_set());
        found.extend(flags.filter_map(|argument| Some(format!("{flag}{}", argument.get_long()?))));
    }

    #[test]
    #[ignore = "slow"]
    fn every_command_and_flag_is_in_every_script() {
        for (shell, flag) in [(Known::Bash, "--"), (Known::Zsh, "--"), (Known::Fish, "-l ")] {
            let script = String::from_utf8(script(shell)).expect("scripts are text");
            let mut wanted = Vec::new();
            let mut command = crate::cli::command();
            command.build();
            names(&command, flag, &mut wanted);
            assert!(wanted.len() > 100, "{}", wanted.len());
            let words: std::collections::BTreeSet<&str> =
                script.split(|letter: char| !(letter.is_ascii_alphanumeric() || "-_".contains(letter))).collect();
            for name in wanted {
                let is_in =
                    if name.starts_with("-l ") { script.contains(&name) } else { words.contains(name.as_str()) };
                assert!(is_in, "{shell:?} lacks {name:?}");
            }
        }
    }
}
