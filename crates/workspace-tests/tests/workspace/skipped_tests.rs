//! Tests that no manifest turns off a test.

use mortarmq_workspace_tests::skipped_tests::{check, check_file};
use mortarmq_workspace_tests::{Workspace, report};

#[test]
fn every_test_runs() {
    let findings = check(&Workspace::here()).expect("the sources of this repository are readable");
    assert!(findings.is_empty(), "\n{}", report(findings));
}

#[test]
fn skipped_tests_are_found() {
    let source = "/// ```text\n/// a\n/// ```\n/// ```\n/// b\n/// ```\n#[cfg(test)]\nmod tests;";
    let lines = |manifest| Vec::from_iter(check_file("a.rs", source, manifest).iter().map(|finding| finding.line));

    assert_eq!(lines("[lib]\ndoctest = false\ntest = false"), [4, 7]);
    assert_eq!(lines("[lib]\ndoctest = false\n\n[[bench]]\ntest = false"), [4]);
}
