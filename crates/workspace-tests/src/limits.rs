//! The length limit of a file, and the rule that `lib.rs` holds no logic. Both rely on the layout that rustfmt produces.

use std::io;

use crate::{Finding, Workspace};

/// The most lines a file of `src/` may have, without its blank lines and its tests.
pub const MAX_FILE_LINES: usize = 500;

/// Checks every Rust file in the `src/` of a crate, except `tests.rs` and `tests/`.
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

/// Whether a path names a Rust file in the `src/` of a crate, other than a file of tests.
pub(crate) fn is_production_source(path: &str) -> bool {
    let is_source = path.starts_with("crates/") && path.contains("/src/") && path.ends_with(".rs");
    let is_test = path.ends_with("/tests.rs") || path.contains("/tests/");
    is_source && !is_test
}

fn check_file(path: &str, text: &str) -> Vec<Finding> {
    let lines = counted_lines(text);
    let mut findings = Vec::new();

    if lines.len() > MAX_FILE_LINES {
        let text =
            format!("{} lines without blank lines and tests, limit {MAX_FILE_LINES}: split it by topic", lines.len());
        findings.push(Finding::in_file(path, text));
    }

    if path.ends_with("/src/lib.rs") {
        for (number, line) in lines {
            let mut code = line.split_whitespace().take_while(|word| !word.starts_with("//"));
            if code.any(|word| word == "fn") {
                findings.push(Finding::at(path, number, "a function in lib.rs: move it to a module".to_owned()));
            }
        }
    }

    findings
}

/// The numbered lines that are neither blank nor part of a top-level `#[cfg(test)]` item.
pub(crate) fn counted_lines(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut in_test = false;
    for (number, line) in (1..).zip(text.lines()) {
        if in_test || line == "#[cfg(test)]" {
            let ends_item = !line.starts_with(' ') && line.ends_with(['}', ';']);
            in_test = !ends_item;
        } else if !line.trim().is_empty() {
            lines.push((number, line));
        }
    }
    lines
}
