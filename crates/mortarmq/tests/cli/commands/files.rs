//! Tests of the files that commands read and write: no input is destroyed, and none is misread.

use std::process::Stdio;

use crate::support::{Done, mortarmq, run_with};

const LOST: &str = r#"{"op":"run","v":1,"paths":[{"path":"t/g","topic":"t"}]}
{"op":"publish","topic":"t","msg":"m\u001b[1m\nverdict: OK","call":1,"ret":2,"outcome":"ok"}
{"op":"end","at":9,"drained":true}
"#;

fn run_in(folder: &tempfile::TempDir, args: &[&str]) -> Done {
    Done::of(mortarmq().args(args).current_dir(folder).env("XDG_CONFIG_HOME", folder.path()).output().unwrap())
}

#[test]
fn no_output_overwrites_a_history() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    std::fs::write(path("a"), LOST).unwrap();
    std::fs::write(path("b"), LOST).unwrap();
    std::fs::hard_link(path("a"), path("link")).unwrap();
    for args in [
        &["history", "slice", "b", "a", "--out", "./a"][..],
        &["history", "convert", "a", "link"],
        &["check", "--html", "a", "b"],
        &["sim", "--replay", "a", "--trace", "a"],
    ] {
        assert_eq!(run_in(&folder, args).code, Some(2), "{args:?}");
        assert_eq!(std::fs::read_to_string(path("a")).unwrap(), LOST);
    }
    std::fs::write(path("text"), "no history\n").unwrap();
    assert_eq!(run_in(&folder, &["history", "convert", "text", "a"]).code, Some(1));
    assert_eq!(std::fs::read_to_string(path("a")).unwrap(), LOST);
    assert_eq!(run_in(&folder, &["history", "convert", "a", "text"]).code, Some(0));
    assert_eq!(std::fs::read_to_string(path("text")).unwrap().lines().count(), 3);
    for _ in 0..2 {
        assert_eq!(run_in(&folder, &["check", "--html", "report", "a"]).code, Some(1));
    }
}

#[test]
fn neither_a_history_nor_a_closed_pipe_can_forge_a_verdict() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a"), LOST).unwrap();
    let report = run_in(&folder, &["check", "a"]).stdout;
    assert!(report.starts_with("verdict: VIOLATION") && !report.contains("\nverdict: OK") && !report.contains('\x1b'));
    for args in [&["check", "a"][..], &["doctor", "--data-dir", "missing/data"]] {
        let (_, closed) = std::io::pipe().unwrap();
        let status = mortarmq().args(args).current_dir(&folder).stdout(closed).stderr(Stdio::null()).status();
        assert_eq!(status.unwrap().code(), Some(1), "{args:?}");
    }
    assert!(run_in(&folder, &["doctor", "--data-dir", "missing/data"]).stdout.contains("data_dir\tfinding"));
}

#[test]
#[ignore = "slow"]
fn a_byte_order_mark_is_ignored_and_utf_16_is_named_in_every_format() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(run_in(&folder, &["init"]).code, Some(0));
    std::fs::create_dir(folder.path().join("mortarmq")).unwrap();
    std::fs::write(folder.path().join("mortarmq/contexts.json"), r#"{"contexts":{"a":{"server":"a"}}}"#).unwrap();
    std::fs::write(folder.path().join("history"), LOST).unwrap();
    let check = &["config", "check", "mortarmq.toml"][..];
    for (name, args) in [
        ("mortarmq.toml", check),
        ("mortarmq-cert.pem", check),
        ("mortarmq-key.pem", check),
        ("mortarmq/contexts.json", &["context", "list"]),
        ("history", &["history", "stats", "history"]),
    ] {
        let (path, clean) = (folder.path().join(name), run_in(&folder, args));
        let text = format!("\u{feff}{}", std::fs::read_to_string(&path).unwrap().replace('\n', "\r\n"));
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            std::fs::write(&path, bytes).unwrap();
            let windows = run_in(&folder, args);
            assert_eq!((windows.code, &windows.stdout), (Some(0), &clean.stdout), "{name}: {}", windows.stderr);
        }
    }
    std::fs::write(folder.path().join("history"), LOST.replace('\n', "\r")).unwrap();
    assert!(run_in(&folder, &["check", "history"]).stderr.contains("CR alone"));
    let digest = |token: &str| run_with(&["hash-token", "a", "--admin", "--stdin"], &[], token.as_bytes()).stdout;
    assert!(digest("0123456789abcdef").contains("sha256"));
    assert_eq!(digest("\u{feff}0123456789abcdef \r\n"), digest("0123456789abcdef"));
    std::fs::write(folder.path().join("mortarmq/contexts.json"), r#"{"contexts":{"a":{"servers":"a"}}}"#).unwrap();
    assert!(run_in(&folder, &["context", "list"]).stderr.contains("unknown field `servers`"));
}

#[test]
fn every_command_has_a_man_page() {
    let folder = tempfile::tempdir().unwrap();
    assert_eq!(run_in(&folder, &["man", "man1"]).code, Some(0));
    let page = |name| std::fs::read_to_string(folder.path().join("man1").join(name)).unwrap();
    assert!(page("mortarmq.1").contains("topology") && page("mortarmq-groups-seek.1").contains("RFC 3339"));
    assert!(page("mortarmq-pub.1").contains("order {n}"));
}
