//! Generates docs/reference/errors.md from the error registry, and checks which codes are reserved.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use mortarmq_wire::{ErrorCode, Subcode};
use strum::{EnumMessage, VariantArray};

const HEAD: &str = "# Error codes

Every error from the broker has a code and an outcome:

- `refused`: nothing was stored or changed, and nothing will be.
- `unknown`: the request may have taken effect. A publish retried with the same sequence number is stored at most once.

The table gives each code's default outcome. The outcome in a response takes precedence: for example, a write that is in
flight when the node stops is `unknown` regardless of its code. *Retry* says whether the same request can succeed later,
and *closes* whether the broker closes the connection. A code's number and meaning never change.

`mortarmq explain CODE` describes a code by name or number. This page is generated from `crates/wire/src/errors.rs`.

| code | name | outcome | retry | closes | meaning | what to do |
|---|---|---|---|---|---|---|
";

const NOTES: &str = "
## Notes

- `AUTH_FAILED` is sent after a 100 ms delay, with the same message for every cause.
- `READ_ONLY_DEGRADED` and `IN_SYNC_REPLICAS_NOT_ENOUGH` reject a write before it is appended to the log. A timeout
  after the append is `QUORUM_LOST`. A shard without a leader gives that code too, with the outcome `refused`.
- Error messages add specifics: both versions for `UNSUPPORTED_VERSION`, the violated rule for `INVALID_TOPIC`, the
  missing grant for `FORBIDDEN`, the conflicting settings for the two `_MISMATCH` codes, and the leader, if known, for
  `READ_ONLY_DEGRADED`.
- RB-1, RB-2 and RB-4 are [runbooks](../operating/runbooks/README.md).
";

const SUBCODES: &str = "
## Subcodes

Over HTTP, some errors add a `subcode` that gives the exact cause. Ignore one that you do not know. The response for
`TLS_REQUIRED` is plain text, and has it in the header `Mortar-Subcode`.

| subcode | meaning |
|---|---|
";

const RESERVED: &str = "
## Reserved codes

These codes are reserved. This version never returns them.

| code | name | meaning |
|---|---|---|
";

/// The crates that can produce an error code. The broker's other crates do not depend on the registry.
const BROKER_CRATES: &[&str] = &["wire", "calls", "pipeline", "node", "service", "http", "native", "amqp", "server"];

/// Functions that list codes without producing them: this one maps every code to an HTTP status.
const LOOKUP_FUNCTIONS: &[&str] = &["fn status_of_code("];

#[test]
fn every_code_is_on_the_page_and_nothing_else() {
    let (mut page, mut reserved) = (HEAD.to_owned(), RESERVED.to_owned());
    for code in ErrorCode::ALL {
        let (number, name) = (code.number(), code.name());
        let (meaning, remedy) = (super::cell(code.meaning()), super::cell(code.remedy()));
        if code.is_reserved() {
            let _ = writeln!(reserved, "| 0x{number:04X} | `{name}` | {meaning} |");
        } else {
            let yes = |is: bool| if is { "yes" } else { "no" };
            let (retry, closes) = (yes(code.retry_helps()), yes(code.closes()));
            let outcome = code.outcome();
            let _ =
                writeln!(page, "| 0x{number:04X} | `{name}` | {outcome} | {retry} | {closes} | {meaning} | {remedy} |");
        }
    }

    let mut subcodes = SUBCODES.to_owned();
    for subcode in Subcode::VARIANTS {
        let meaning = subcode.get_documentation().expect("every subcode has a comment");
        let _ = writeln!(subcodes, "| `{}` | {} |", subcode.name(), super::cell(meaning));
    }
    super::holds("docs/reference/errors.md", &(page + NOTES + &subcodes + &reserved));
}

#[test]
fn a_code_is_reserved_exactly_when_the_broker_never_names_it() {
    let mut named = BTreeSet::new();
    for name in BROKER_CRATES {
        collect_codes(&super::file(&format!("crates/{name}/src")), &mut named);
    }
    for code in ErrorCode::ALL {
        let is_named = named.contains(&format!("{code:?}"));
        let usage = if is_named { "uses" } else { "never uses" };
        assert_eq!(code.is_reserved(), !is_named, "the broker {usage} {code}; update ErrorCode::is_reserved");
    }
}

#[test]
fn the_scan_skips_comments_tests_and_lookup_functions() {
    let source = [
        "// ErrorCode::InComment",
        "#[cfg(test)]",
        "mod rig;",
        "fn status_of_code(code: ErrorCode) {",
        "    ErrorCode::InLookup",
        "}",
        "#[cfg(test)]",
        "mod tests {",
        "    ErrorCode::InTest",
        "}",
        "const CODES: [ErrorCode; 2] = [ErrorCode::First, ErrorCode::Second];",
    ];
    assert_eq!(codes_in(&source.join("\n")), ["First", "Second"]);
}

/// Adds the variants named by the non-test Rust files under `directory`.
fn collect_codes(directory: &Path, named: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(directory).expect("the source directory is readable") {
        let path = entry.expect("the directory entry is readable").path();
        if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "rig") {
            continue;
        }
        if path.is_dir() {
            collect_codes(&path, named);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            named.extend(codes_in(&std::fs::read_to_string(&path).expect("the source file is readable")));
        }
    }
}

/// The identifiers that follow `ErrorCode::`, outside comments, `#[cfg(test)]` items and lookup functions.
///
/// Relies on rustfmt's layout: a top-level item ends on the first unindented line that ends with `}` or `;`.
fn codes_in(source: &str) -> Vec<String> {
    let mut codes = Vec::new();
    let mut is_skipping = false;
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let is_top_level = !line.starts_with(' ');
        is_skipping |= line == "#[cfg(test)]" || (is_top_level && LOOKUP_FUNCTIONS.iter().any(|f| line.contains(f)));
        if is_skipping {
            is_skipping = !(is_top_level && line.ends_with(['}', ';']));
            continue;
        }
        for rest in line.split("ErrorCode::").skip(1) {
            let variant: String = rest.chars().take_while(char::is_ascii_alphabetic).collect();
            assert!(!variant.is_empty(), "write ErrorCode::Variant in full, or this scan misses it: {line}");
            codes.push(variant);
        }
    }
    codes
}
