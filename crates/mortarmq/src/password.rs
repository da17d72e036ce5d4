//! Reads passwords and tokens from stdin, without echo. A password is never an argument, because other users can see the process
//! list.

use std::io::{IsTerminal, Write};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::errors::Failure;

/// Reads a password. On a terminal it prompts twice and does not echo.
///
/// # Errors
/// If stdin cannot be read, the password is too short, or the two entries differ.
pub(crate) fn read() -> Result<String, Failure> {
    let password = if std::io::stdin().is_terminal() { typed_twice()? } else { piped().map_err(unreadable)? };
    if password.contains('\n') {
        return Err(Failure::arguments("stdin has more than one line", "pass only the password"));
    }
    if password.chars().count() < CHARACTERS_MIN {
        let what = format!("the password must have at least {CHARACTERS_MIN} characters");
        return Err(Failure::arguments(what, "pass a longer password as one line on stdin"));
    }
    if password.trim() != password {
        crate::output::warn("the password starts or ends with a space, which is part of it");
    }
    Ok(password)
}

/// Reads a token. On a terminal it prompts once and does not echo.
///
/// # Errors
/// If stdin cannot be read.
pub(crate) fn read_token() -> Result<String, Failure> {
    let token = if std::io::stdin().is_terminal() { without_echo(|| typed("token: ")) } else { piped() };
    Ok(token.map_err(unreadable)?.trim().to_owned())
}

fn piped() -> std::io::Result<String> {
    let text = mortarmq_text::file::read(std::io::stdin(), BYTES_MAX)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn typed_twice() -> Result<String, Failure> {
    match without_echo(|| Ok((typed("password: ")?, typed("repeat the password: ")?))).map_err(unreadable)? {
        (first, second) if first == second => Ok(first),
        _ => Err(Failure::arguments("the passwords differ", "enter the same password twice")),
    }
}

fn without_echo<T>(read: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
    let stdin = std::io::stdin();
    let original = tcgetattr(&stdin)?;
    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    silent.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(&stdin, OptionalActions::Now, &silent)?;
    let entered = read();
    tcsetattr(&stdin, OptionalActions::Now, &original)?;
    entered
}

fn typed(prompt: &str) -> std::io::Result<String> {
    std::io::stderr().write_all(prompt.as_bytes())?;
    std::io::stdin().lines().next().unwrap_or_else(|| Ok(String::new()))
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::local(format!("cannot read stdin: {error}"), "pass the secret as one line of text")
}

const CHARACTERS_MIN: usize = 8;
/// CONNECT encodes the length of a token in 16 bits.
const BYTES_MAX: usize = 65_535;
