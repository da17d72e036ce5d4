//! Only the table of rules and the codecs may compare the apply version with a number.
//!
//! The check reads single lines, and relies on the spaces that rustfmt puts around operators.

use std::io;

use crate::limits::{counted_lines, is_production_source};
use crate::{Finding, Workspace};

/// Checks the production code of every crate.
///
/// # Errors
/// When a file cannot be read.
pub fn check(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for path in workspace.repository_files()? {
        if is_production_source(&path) {
            findings.extend(check_file(&path, &workspace.read(&path)?));
        }
    }
    Ok(findings)
}

/// Checks the text of one file, without its comments and tests.
#[must_use]
pub fn check_file(path: &str, text: &str) -> Vec<Finding> {
    if EXEMPT.iter().any(|prefix| path.starts_with(prefix)) {
        return Vec::new();
    }

    // In other files, a `version` is that of a format, a schema or a table.
    let mut locals = if text.contains("apply_version") { vec!["version"] } else { Vec::new() };
    let mut findings = Vec::new();
    for (number, line) in counted_lines(text) {
        let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with("//")).collect();
        if let ["let", .., name, "=", value] = words[..]
            && value.ends_with("apply_version;")
        {
            locals.push(name);
        }

        if (0..words.len()).any(|start| starts_with_bare_version(&words[start..], &locals)) {
            findings.push(Finding::at(path, number, format!("a bare apply version: name a rule of {TABLE}")));
        }
    }
    findings
}

/// Whether the first words compare or match the apply version, or stand for one by its number.
fn starts_with_bare_version(words: &[&str], locals: &[&str]) -> bool {
    match *words {
        [left, "<" | "<=" | "==" | "!=" | ">=" | ">", right, ..] => {
            (is_version(left, locals) && is_constant(right)) || (is_constant(left) && is_version(right, locals))
        }
        ["match", value, "{", ..] => is_version(value, locals) && value.ends_with("version"),
        [value, pattern, ..] if value.contains("matches!(") => is_version(value, locals) && is_constant(pattern),
        ["const", name, ..] => {
            name.contains("APPLY_VERSION") && !matches!(name, "APPLY_VERSION_MIN:" | "APPLY_VERSION_MAX:")
        }
        [call, ..] => CALLS.iter().filter_map(|name| call.split_once(name)).any(|(_, argument)| is_number(argument)),
        [] => false,
    }
}

fn is_version(operand: &str, locals: &[&str]) -> bool {
    let mut names = operand.split(|it: char| !it.is_alphanumeric() && !matches!(it, '_' | '.'));
    let is_argument = operand.starts_with("apply_version)");
    !is_argument && (operand.contains("apply_version") || names.any(|name| locals.contains(&name)))
}

/// Whether an operand is a number or a named constant. The supported range counts, because it changes with each release.
fn is_constant(operand: &str) -> bool {
    let operand = operand.trim_start_matches("Some").trim_start_matches('(');
    let name = operand.rsplit("::").next().unwrap_or(operand);
    let is_named = name.starts_with(char::is_uppercase) && !name.contains(char::is_lowercase);
    let is_of_format = name.ends_with("_VERSION") && !name.contains("APPLY");
    is_number(operand) || (is_named && !is_of_format)
}

fn is_number(operand: &str) -> bool {
    operand.starts_with(|it: char| it.is_ascii_digit())
}

const TABLE: &str = "crates/shard/src/rule.rs";
/// The table, the codecs whose layouts are numbered by apply version, and this crate.
const EXEMPT: [&str; 4] = [TABLE, "crates/shard/src/command/", "crates/shard/src/snapshot", "crates/workspace-tests/"];
/// The calls whose first argument is an apply version.
const CALLS: [&str; 4] = ["is_in_force(", "apply_version.max(", "apply_version().max(", "apply_version.unwrap_or("];
