//! Tests that code names a rule instead of comparing the apply version with a number.

use mortarmq_workspace_tests::apply_versions::{check, check_file};
use mortarmq_workspace_tests::{Workspace, report};

#[test]
fn every_rule_has_a_name() {
    let findings = check(&Workspace::here()).expect("the sources of this repository are readable");
    assert!(findings.is_empty(), "\n{}", report(findings));
}

#[test]
fn bare_version_is_found_outside_codecs() {
    for sample in [
        "if state.defaults().apply_version >= 4 {",
        "if 3 < state.defaults().apply_version {",
        "broker[\"apply_version\"].as_u64() >= Some(4)",
        "status.apply_version.load(Relaxed) >= APPLY_VERSION_MAX",
        "if apply_version < exchange::SINCE {",
        "let active = defaults.apply_version;\nif active == 2 {",
        "Some(apply_version).filter(|version| *version >= 4)",
        "match defaults.apply_version {",
        "matches!(apply_version, 2 | 3)",
        "pub const APPLY_VERSION: u32 = 3;",
    ] {
        let lines: Vec<usize> = check_file(FILE, sample).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [sample.lines().count()], "{sample}");
        assert_eq!(check_file("crates/shard/src/snapshot/head.rs", sample), [], "{sample}");
    }
}

#[test]
fn rules_and_other_versions_pass() {
    for sample in [
        "if Rule::Shards.is_in_force(apply_version) && count > 0 {",
        "if command.apply_version() <= version {",
        "let active = defaults.apply_version;\nif table.version > 0 && schema_version != 0 {",
        "if version == 1 {",
        "let limit = bytes_max(apply_version);\nif version != LEDGER_VERSION {",
        "topic.working_groups(paths, apply_version).count() == 1",
        "// apply_version >= 4",
        "#[cfg(test)]\nmod tests {\n    assert!(apply_version >= 4);\n}",
    ] {
        assert_eq!(check_file(FILE, sample), [], "{sample}");
    }
}

const FILE: &str = "crates/shard/src/apply/route.rs";
