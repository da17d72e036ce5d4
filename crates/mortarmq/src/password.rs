//! Reads a new password from stdin. A password is never an argument, because other users can see the process list.

use std::io::{IsTerminal, Read, Write};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::errors::Failure;

/// Reads a password. On a terminal it prompts twice and does not echo.
///
/// # Errors
/// If stdin cannot be read, the password is too short, or the two entries differ.
pub(crate) fn read() -> Result<String, Failure> {
    let password = if std::io::stdin().is_terminal() { typed_twice()? } else { piped()? };
    if password.chars().count() < CHARACTERS_MIN {
        let what = format!("the password must have at least {CHARACTERS_MIN} characters");
        return Err(Failure::arguments(what, "pass a longer password as one line on stdin"));
    }
    Ok(password)
}

fn piped() -> Result<String, Failure> {
    let mut text = String::new();
    std::io::stdin().take(BYTES_MAX).read_to_string(&mut text).map_err(unreadable)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn typed_twice() -> Result<String, Failure> {
    let stdin = std::io::stdin();
    let original = tcgetattr(&stdin).map_err(unreadable)?;
    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    silent.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(&stdin, OptionalActions::Now, &silent).map_err(unreadable)?;
    let entries = typed("password: ").and_then(|first| Ok((first, typed("repeat the password: ")?)));
    tcsetattr(&stdin, OptionalActions::Now, &original).map_err(unreadable)?;
    match entries.map_err(unreadable)? {
        (first, second) if first == second => Ok(first),
        _ => Err(Failure::arguments("the passwords differ", "enter the same password twice")),
    }
}

fn typed(prompt: &str) -> std::io::Result<String> {
    std::io::stderr().write_all(prompt.as_bytes())?;
    std::io::stdin().lines().next().unwrap_or_else(|| Ok(String::new()))
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::local(format!("cannot read stdin: {error}"), "pass the password as one line of text")
}

const CHARACTERS_MIN: usize = 8;
const BYTES_MAX: u64 = 4096;
