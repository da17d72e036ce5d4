//! A manifest turns off the kinds of tests that its crate lacks, to shorten the build. A later test of that kind would never run.

use std::io;

use crate::{Finding, Workspace};

/// Checks the sources of every crate against its manifest.
///
/// # Errors
/// When a file cannot be read.
pub fn check(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for path in workspace.repository_files()? {
        if let Some((directory, _)) = path.split_once("/src/")
            && path.starts_with("crates/")
            && path.ends_with(".rs")
        {
            let manifest = workspace.read(&format!("{directory}/Cargo.toml"))?;
            findings.extend(check_file(&path, &workspace.read(&path)?, &manifest));
        }
    }
    Ok(findings)
}

/// Finds the unit tests and doctests of one file that its manifest turns off.
#[must_use]
pub fn check_file(path: &str, text: &str, manifest: &str) -> Vec<Finding> {
    let library = manifest.split("\n\n").find(|table| table.starts_with("[lib]")).unwrap_or_default();

    let mut findings = Vec::new();
    let mut is_in_fence = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let fence = line.strip_prefix("/// ```").or_else(|| line.strip_prefix("//! ```"));
        is_in_fence ^= fence.is_some();

        let setting = match fence {
            Some(language) if is_in_fence && language != "text" => "doctest = false",
            None if line == "#[cfg(test)]" => "test = false",
            Some(_) | None => continue,
        };
        if library.lines().any(|line| line == setting) {
            findings.push(Finding::at(path, number, format!("this never runs: remove `{setting}` from Cargo.toml")));
        }
    }
    findings
}
