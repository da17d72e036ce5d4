//! Runs the `curl` commands that `serve` prints.

use std::process::{Command, Stdio};

use crate::support::{Broker, Done, run, run_with};

/// Runs the banner's `curl` commands in a shell and asserts that the message arrives. `password` answers curl's prompt.
fn assert_commands_work(broker: &Broker, token: &str, password: &str) {
    let commands: Vec<_> = broker.banner().iter().filter(|line| line.starts_with("  curl ")).collect();
    assert_eq!(commands.len(), 3, "{:?}", broker.banner());
    let mut printed = String::new();
    for command in commands {
        assert!([token, password].iter().all(|secret| secret.is_empty() || !command.contains(secret)), "{command}");
        // Without a controlling terminal, curl reads the password from stdin.
        let mut shell = Command::new("setsid");
        shell.args(["--wait", "sh", "-c", &format!("echo {password} | {command} --fail-with-body")]);
        shell.env("MORTARMQ_TOKEN", token).env("no_proxy", "*").stdin(Stdio::null());
        let done = Done::of(shell.output().expect("the shell runs"));
        assert_eq!(done.code, Some(0), "{command}: {done:?}");
        printed = done.stdout;
    }
    assert!(printed.contains(r#""payload":{"id":1}"#), "{printed}");
}

#[test]
fn the_curl_commands_work_with_the_tls_and_tokens_from_init() {
    let folder = tempfile::Builder::new().prefix("with space").tempdir().expect("a folder");
    let file = folder.path().join("mortarmq.toml").to_str().expect("text").to_owned();
    let printed = run(&["init", &file]).stdout;
    assert!(std::fs::read_to_string(&file).expect("written").contains("\nlisten_http = \"0.0.0.0:7191\"\n"));
    let word = |line: &str, index| {
        let line = printed.lines().find(|found| found.starts_with(line)).expect(line);
        line.split_whitespace().nth(index).expect("a secret")
    };
    let broker = Broker::start_with(&folder.path().join("data"), &["--config", &file]);
    assert_commands_work(&broker, word("app ", 1), "");

    let ca = folder.path().join("mortarmq-ca.pem");
    let as_admin = |args: &[&str]| {
        let environment = [
            ("MORTARMQ_ADMIN", broker.admin_addr.as_str()),
            ("MORTARMQ_TOKEN", word("admin ", 1)),
            ("MORTARMQ_TLS_CA", ca.to_str().expect("text")),
        ];
        run_with(args, &environment, b"").stdout
    };
    assert!(as_admin(&["topics", "describe", "jobs"]).contains("\nowner\tapp\n"));
    assert!(
        as_admin(&["users", "list"]).starts_with("admin\tadmin\ttrue\tconfiguration\t-\t-\n"),
        "init creates the root user"
    );
}

#[test]
fn the_curl_commands_work_with_a_password() {
    let folder = tempfile::tempdir().expect("a folder");
    let entry = run_with(&["hash-password", "ada", "--admin", "--json"], &[], b"correct-horse").stdout;
    let broker = Broker::start_with(&folder.path().join("data"), &["--users", &format!("[{entry}]")]);
    assert_commands_work(&broker, "", "correct-horse");
}
