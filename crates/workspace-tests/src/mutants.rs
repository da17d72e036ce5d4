//! Planted bugs that have only a name. The compiler cannot tell that a hook misspells one, or that one has lost its hook.

use std::collections::BTreeSet;
use std::io;

use crate::{Finding, Workspace};

/// Checks that the simulator lists exactly the names that hooks use.
///
/// # Errors
/// When a file cannot be read.
pub fn check(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let mut sources = String::new();
    for path in workspace.repository_files()? {
        let has_samples = path.starts_with("crates/types/") || path.starts_with("crates/workspace-tests/");
        if path.contains("/src/") && path.ends_with(".rs") && !has_samples {
            sources += &workspace.read(&path)?;
        }
    }
    Ok(compare(&workspace.read(LIST)?, &sources))
}

/// Compares the string literals in the text of the list with the hooks in the text of the sources.
#[must_use]
pub fn compare(list: &str, sources: &str) -> Vec<Finding> {
    let code = list.lines().filter(|line| !line.trim_start().starts_with("//"));
    let listed: BTreeSet<&str> = code.flat_map(|line| line.split('"').skip(1).step_by(2)).collect();

    let arguments = ["mutant!(", "is_on("].into_iter().flat_map(|hook| sources.split(hook).skip(1));
    let hooked: BTreeSet<&str> =
        arguments.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next()).collect();

    let unlisted = hooked.difference(&listed).map(|name| format!("a hook names {name}, which is not in this list"));
    let unused = listed.difference(&hooked).map(|name| format!("{name} has no hook"));
    unlisted.chain(unused).map(|text| Finding::in_file(LIST, text)).collect()
}

const LIST: &str = "crates/sim/src/mutants.rs";
