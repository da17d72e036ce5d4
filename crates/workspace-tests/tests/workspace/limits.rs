//! Tests the limits: at most 500 lines per file without blank lines and tests, and no logic in `lib.rs`.

use mortarmq_workspace_tests::limits::{MAX_FILE_LINES, check};
use mortarmq_workspace_tests::{Workspace, report};

const LINE: &str = "const A: u8 = 1;\n";

/// Checks a workspace that has one source file.
fn findings(name: &str, text: &str) -> String {
    let root = tempfile::tempdir().expect("a directory");
    let source = root.path().join("crates/sample/src");
    std::fs::create_dir_all(&source).expect("the directory is writable");
    std::fs::write(source.join(name), text).expect("the directory is writable");

    report(check(&Workspace::at(root.path().to_owned())).expect("the sample is readable"))
}

#[test]
fn workspace_keeps_limits() {
    let findings = check(&Workspace::here()).expect("the sources of this repository are readable");
    assert!(findings.is_empty(), "\n{}", report(findings));
}

#[test]
fn long_file_is_found() {
    let found = findings("a.rs", &LINE.repeat(MAX_FILE_LINES + 1));
    assert!(found.starts_with("crates/sample/src/a.rs: 501 lines without blank lines and tests, limit 500"), "{found}");
}

#[test]
fn blank_lines_do_not_count() {
    assert_eq!(findings("a.rs", &format!("{LINE}\n").repeat(MAX_FILE_LINES)), "");
}

#[test]
fn tests_do_not_count() {
    let code = LINE.repeat(MAX_FILE_LINES);
    assert_eq!(findings("tests.rs", &code.repeat(2)), "");

    for tests in ["#[cfg(test)]\nmod tests;\n", "#[cfg(test)]\nmod tests {\n    use a;\n\n    fn b() {}\n}\n"] {
        assert_eq!(findings("a.rs", &format!("{code}{tests}")), "");
        assert_ne!(findings("a.rs", &format!("{code}{tests}{LINE}")), "", "code after the tests counts");
    }
}

#[test]
fn function_in_lib_rs_is_found() {
    let text = "//! No fn here.\nmod a;\npub use a::A;\n#[cfg(test)]\nmod tests {\n    fn helper() {}\n}\n";
    assert_eq!(findings("lib.rs", text), "");

    let found = findings("lib.rs", &format!("{text}pub fn logic() {{}}\n"));
    assert!(found.contains("src/lib.rs:8: a function in lib.rs"), "{found}");
}
