//! Tests that the list of planted bugs matches their hooks.

use mortarmq_workspace_tests::mutants::{check, compare};
use mortarmq_workspace_tests::{Workspace, report};

#[test]
fn list_matches_hooks() {
    let findings = check(&Workspace::here()).expect("the sources of this repository are readable");
    assert!(findings.is_empty(), "\n{}", report(findings));
}

#[test]
fn misspelled_hook_is_found() {
    let list = r#"const LATER: &[&str] = &["ack-lost", "ack-twice"];"#;
    assert_eq!(compare(list, "mutant!(\n\"ack-lost\", return); if mutants::is_on(\"ack-twice\") {}"), []);

    let findings = report(compare(list, r#"mutant!("ack-lost", return); mutant!("ack-twise", return);"#));
    assert!(findings.contains("a hook names ack-twise") && findings.contains("ack-twice has no hook"), "{findings}");
}
