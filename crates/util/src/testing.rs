//! Switches that the tests of all crates share.

use std::fmt::Display;
use std::io::Write;

/// Reports that the calling test cannot run because a tool is missing. The test should then return.
///
/// # Panics
/// If the environment variable `CI` is set: there, a test that did not run must not pass.
pub fn skip_test(missing: impl Display) {
    assert!(!is_set("CI"), "this test must not be skipped in CI: {missing}");
    let thread = std::thread::current();
    // The test harness captures `eprintln!`, but not a direct write.
    let _ = writeln!(std::io::stderr(), "SKIPPED {}: {missing}", thread.name().unwrap_or("a test"));
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty() && value != "0" && value != "false")
}
