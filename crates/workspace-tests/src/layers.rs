//! The order of the modules of the crate `node`, as ARCHITECTURE.md states it.

use std::io;

use crate::{Finding, Workspace};

/// Checks that each module of `node` imports only earlier ones, and none through the re-exports of `lib.rs`.
///
/// # Errors
/// When a file cannot be read.
pub fn check(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for path in workspace.repository_files()? {
        if let Some(file) = path.strip_prefix("crates/node/src/").and_then(|file| file.strip_suffix(".rs"))
            && file != "lib"
        {
            findings.extend(check_file(&path, first_name(file), &workspace.read(&path)?));
        }
    }
    Ok(findings)
}

/// Checks one file of a top-level module.
#[must_use]
pub fn check_file(path: &str, module: &str, text: &str) -> Vec<Finding> {
    let order: Vec<&str> = ORDER.split(' ').collect();
    let Some(layer) = order.iter().position(|name| *name == module) else {
        return vec![Finding::in_file(path, format!("{module} has no layer: add it to layers.rs and ARCHITECTURE.md"))];
    };
    let allowed = &order[..=layer];

    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let code = line.split_once("//").map_or(line, |(code, _)| code);
        if code.split("crate::").skip(1).any(|target| !allowed.contains(&first_name(target))) {
            findings.push(Finding::at(path, number, format!("{module} may import only from {}", allowed.join(", "))));
        }
    }
    findings
}

fn first_name(path: &str) -> &str {
    path.split(|next: char| !next.is_alphanumeric() && next != '_').next().unwrap_or_default()
}

/// From the lowest layer to the highest.
const ORDER: &str = "envelope history search api base connections read write engine consume links dead_letters moves \
                     schedules waiting tasks cluster admin calls host node drive";
