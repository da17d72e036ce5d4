//! TLS from the user's side: the files and output of `init`, and a command's errors when client and broker settings do not match.

use std::assert_matches;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use base64::Engine as _;
use ureq::tls::{Certificate, TlsConfig};

use crate::support::{Broker, Done, mortarmq, run, run_with};

/// Runs `init` with `folder` as the working directory.
fn init(folder: &Path, args: &[&str]) -> Done {
    let mut command = mortarmq();
    command.arg("init").args(args).current_dir(folder).stdin(Stdio::null());
    Done::of(command.output().expect("the binary runs"))
}

/// A broker started from the files that `init` wrote, and the output of `init`.
struct Begun {
    broker: Broker,
    printed: String,
    folder: tempfile::TempDir,
}

impl Begun {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let done = init(folder.path(), &[]);
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        let config = folder.path().join("mortarmq.toml");
        let broker =
            Broker::start_with(&folder.path().join("data"), &["--config", config.to_str().expect("a path of text")]);
        Self { broker, printed: done.stdout, folder }
    }

    fn token(&self, name: &str) -> &str {
        let line = self.printed.lines().find(|line| line.starts_with(name)).expect("a line for each token");
        line.split_whitespace().nth(1).expect("the token")
    }

    /// The user that `init` created, and its password.
    fn user(&self) -> (&str, &str) {
        let line = self.printed.lines().find_map(|line| line.strip_prefix("user ")).expect("a line for the user");
        let mut words = line.split_whitespace();
        (words.next().expect("the name"), words.next().expect("the password"))
    }

    /// The status of a GET over HTTPS with a user name and password.
    fn status_for(&self, name: &str, password: &str, path: &str) -> u16 {
        let ca = Certificate::from_pem(&std::fs::read(self.ca()).expect("the CA file")).expect("a certificate");
        let provider = mortarmq_transport::provider();
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs([ca].into()).build();
        let basic = base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}"));
        self.broker.get_with(path, Some(&format!("Basic {basic}")), tls).expect("it responds").0
    }

    fn ca(&self) -> String {
        self.folder.path().join("mortarmq-ca.pem").to_str().expect("a path of text").to_owned()
    }

    /// Runs a command with extra environment variables.
    fn ask(&self, args: &[&str], more: &[(&str, &str)]) -> Done {
        let admin = self.broker.admin_addr.trim_start_matches("https://");
        let mut environment = vec![
            ("MORTARMQ_SERVER", self.broker.client_addr.as_str()),
            ("MORTARMQ_ADMIN", admin),
            ("MORTARMQ_TOKEN", self.token("admin")),
        ];
        environment.extend_from_slice(more);
        run_with(args, &environment, b"")
    }
}

#[test]
#[ignore = "slow"]
fn the_commands_that_init_prints_lead_to_a_first_message_over_tls() {
    let begun = Begun::new();
    assert!(begun.broker.admin_addr.starts_with("https://"), "{:?}", begun.broker.banner());
    assert!(begun.broker.banner().iter().any(|line| line.contains("over TLS")), "{:?}", begun.broker.banner());
    assert!(!begun.printed.contains("unencrypted") && !begun.printed.contains("plaintext"), "{}", begun.printed);
    let commands: Vec<&str> =
        begun.printed.lines().filter_map(|line| line.strip_prefix("  ")).filter(|line| !line.is_empty()).collect();
    assert_eq!(commands[0], "mortarmq serve --config mortarmq.toml", "the broker above was started with it");
    assert_eq!(commands.len(), 4, "{commands:?}");
    // Run the remaining commands in a shell. The ports differ here, and the binary is not installed.
    let script = format!("mortarmq() {{ \"$BINARY\" \"$@\"; }}\nset -e\n{}\n", commands[1..].join("\n"));
    let shell = |script: &str| {
        let mut shell = mortarmq_testbed::cluster::command("bash");
        shell.args(["-c", script]).current_dir(begun.folder.path()).stdin(Stdio::null());
        shell.env("BINARY", env!("CARGO_BIN_EXE_mortarmq")).env("MORTARMQ_SERVER", &begun.broker.client_addr);
        shell.env("MORTARMQ_ADMIN", begun.broker.admin_addr.trim_start_matches("https://"));
        Done::of(shell.output().expect("bash runs"))
    };
    let done = shell(&script);
    assert_eq!(done.code, Some(0), "{script}: {}", done.stderr);
    assert!(done.stdout.starts_with("created\t"), "{}", done.stdout);
    assert!(done.stderr.contains("balanced at") || done.stderr.contains("no group yet"), "{}", done.stderr);
    // `SSL_CERT_FILE` overrides the system's CAs.
    let system = [("MORTARMQ_TLS_CA", "system"), ("SSL_CERT_FILE", &begun.ca())];
    for args in [&["topics", "list"][..], &["topics", "describe", "orders"]] {
        let done = begun.ask(args, &system);
        assert_eq!(done.code, Some(0), "{args:?}: {}", done.stderr);
    }
    // Use the command from the banner of `serve`.
    let export = begun.broker.banner().iter().find(|line| line.trim().starts_with("export MORTARMQ_TLS_CA="));
    let export = export.expect("it says where the CA is").trim();
    assert_eq!(export, format!("export MORTARMQ_TLS_CA={}", begun.ca()));
    let token = begun.token("app");
    let script =
        format!("{export}; export MORTARMQ_TOKEN={token}; \"$BINARY\" sub orders --group billing --count 1 --ack");
    let done = shell(&script);
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    assert!(done.stdout.trim_end().ends_with("hello"), "{}", done.stdout);
    let balance = begun.ask(&["balance", "orders", "--tls-ca", &begun.ca()], &[]);
    assert_eq!((balance.code, balance.stdout.split('\t').nth(3)), (Some(0), Some("1")), "{}", balance.stderr);
}

#[test]
fn the_user_that_init_makes_is_let_in_over_https_with_the_password_and_nobody_else_is() {
    let begun = Begun::new();
    let (name, password) = begun.user();
    assert_eq!(name, "admin");
    assert_eq!(begun.status_for(name, password, "/v1/balance"), 200);
    // The user has full access: this route requires `admin`.
    assert_eq!(begun.status_for(name, password, "/v1/defaults"), 200);
    for (name, password) in [(name, "another-password-24-long"), ("root", password), (name, "")] {
        let status = begun.status_for(name, password, "/v1/balance");
        assert_eq!(status, 401, "{name}");
    }
    let file = std::fs::read_to_string(begun.folder.path().join("mortarmq.toml")).expect("a file");
    assert!(file.contains("argon2id") && !file.contains(password), "a configuration has hashes only");
}

#[test]
#[ignore = "slow, and needs Linux"]
fn a_command_that_trusts_another_ca_or_speaks_no_tls_is_told_what_to_do() {
    let begun = Begun::new();
    let other = tempfile::tempdir().expect("a folder");
    assert_eq!(init(other.path(), &[]).code, Some(0));
    let other_ca = other.path().join("mortarmq-ca.pem");
    let other_ca = other_ca.to_str().expect("a path of text");
    let https = begun.broker.admin_addr.as_str();
    let http = https.replace("https", "http");
    for (args, environment, told) in [
        (&["topics", "list"][..], &[("MORTARMQ_TLS_CA", other_ca)][..], "it was not issued by a trusted CA"),
        (&["broker", "status"], &[("MORTARMQ_TLS_CA", other_ca)], "it was not issued by a trusted CA"),
        (&["topics", "list"], &[], "--tls-ca"),
        (&["broker", "status"], &[], "this address requires TLS"),
        (&["broker", "status"], &[("MORTARMQ_ADMIN", &http), ("MORTARMQ_TLS_CA", &begun.ca())], "use https://"),
        (&["broker", "status"], &[("MORTARMQ_ADMIN", &http)], "pass the broker's CA with --tls-ca FILE"),
        (&["broker", "status"], &[("MORTARMQ_ADMIN", https)], "--tls-ca FILE"),
        (&["broker", "status"], &[("MORTARMQ_TLS_CA", "/no/such.pem")], "/no/such.pem"),
        (&["topics", "list"], &[("MORTARMQ_TLS_CA", "/no/such.pem")], "/no/such.pem"),
    ] {
        let done = begun.ask(args, environment);
        assert_matches!(done.code, Some(2..=4), "{args:?} {environment:?}: {:?} {}", done.code, done.stdout);
        assert!(done.stderr.contains(told), "{args:?} {environment:?}: {}", done.stderr);
    }
    // The certificate does not cover this address of the machine.
    let elsewhere = begun.broker.client_addr.replace("127.0.0.1", "127.0.0.2");
    let all = begun.ask(&["topics", "list"], &[("MORTARMQ_TLS_CA", &begun.ca()), ("MORTARMQ_SERVER", &elsewhere)]);
    assert!(all.code == Some(3), "{}", all.stdout);
}

#[test]
fn a_broker_without_tls_tells_a_command_with_it_what_to_do() {
    let (folder, keys) = (tempfile::tempdir().expect("a folder"), tempfile::tempdir().expect("a folder"));
    assert_eq!(init(keys.path(), &[]).code, Some(0));
    let broker = Broker::start(&folder.path().join("data"));
    let ca = keys.path().join("mortarmq-ca.pem");
    for args in [&["topics", "list"][..], &["broker", "status"]] {
        let environment = [
            ("MORTARMQ_SERVER", broker.client_addr.as_str()),
            ("MORTARMQ_ADMIN", broker.admin_addr.trim_start_matches("http://")),
            ("MORTARMQ_TLS_CA", ca.to_str().expect("a path of text")),
        ];
        let done = run_with(args, &environment, b"");
        assert_eq!(done.code, Some(3), "{args:?}: {}", done.stderr);
        assert!(done.stderr.contains("does not use TLS"), "{args:?}: {}", done.stderr);
    }
}

#[test]
fn init_keeps_its_key_secret_and_writes_over_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let done = init(folder.path(), &["node.toml", "--name", "broker.example.org", "--name", "10.1.2.3"]);
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    assert!(done.stdout.contains("broker.example.org, 10.1.2.3"), "{}", done.stdout);
    let mode = |name: &str| std::fs::metadata(folder.path().join(name)).expect("a file").permissions().mode() & 0o777;
    assert_eq!((mode("node.toml"), mode("mortarmq-key.pem")), (0o600, 0o600));
    let key = std::fs::read_to_string(folder.path().join("mortarmq-key.pem")).expect("a file");
    for name in ["node.toml", "mortarmq-ca.pem", "mortarmq-cert.pem"] {
        let text = std::fs::read_to_string(folder.path().join(name)).expect("a file");
        assert!(!text.contains("PRIVATE KEY") && !text.contains(key.lines().nth(1).expect("a line")), "{name}");
    }
    // A second configuration in the same directory would need certificate files whose names are taken.
    let again = init(folder.path(), &["other.toml"]);
    assert_eq!(again.code, Some(1), "{}", again.stdout);
    assert!(again.stderr.contains("mortarmq-ca.pem already exists"), "{}", again.stderr);
    assert!(!folder.path().join("other.toml").exists(), "half of it was left");
    assert_eq!(std::fs::read_to_string(folder.path().join("mortarmq-key.pem")).expect("a file"), key);
    let bad = init(folder.path(), &["third.toml", "--name", "broker:7188"]);
    assert_eq!(bad.code, Some(2), "{}", bad.stderr);

    // A configuration that names missing files is invalid.
    std::fs::remove_file(folder.path().join("mortarmq-key.pem")).expect("it is there");
    let file = folder.path().join("node.toml");
    let checked = run(&["config", "check", file.to_str().expect("a path of text")]);
    assert_eq!(checked.code, Some(2), "{}", checked.stdout);
    assert!(checked.stderr.contains("mortarmq-key.pem"), "{}", checked.stderr);
}

#[test]
#[ignore = "slow"]
fn a_new_certificate_is_used_by_new_connections_and_open_ones_go_on() {
    let begun = Begun::new();
    let asked = |args: &[&str], ca: &str| begun.ask(args, &[("MORTARMQ_TLS_CA", ca)]);
    let (old_ca, other) = (begun.ca(), tempfile::tempdir().expect("a folder"));
    assert_eq!(asked(&["topics", "create", "orders"], &old_ca).code, Some(0));
    // This consumer connects before the reload and receives its message after it.
    let mut consumer = mortarmq()
        .args(["sub", "orders", "--ack", "--group", "g", "--count", "1", "--server", &begun.broker.client_addr])
        .args(["--token", begun.token("admin"), "--tls-ca", &old_ca])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    crate::support::wait_for(std::time::Duration::from_secs(20), || {
        asked(&["groups", "list", "orders"], &old_ca).stdout.contains("g\torders").then_some(())
    });

    // An invalid certificate leaves the previous one in use.
    let certificate = begun.folder.path().join("mortarmq-cert.pem");
    let former = std::fs::read(&certificate).expect("ours");
    std::fs::write(&certificate, "no certificate").expect("ours");
    begun.broker.signal(rustix::process::Signal::HUP);
    let has_logged = |text: &str| {
        let log = || begun.broker.log_since_start().contains(text).then_some(());
        crate::support::wait_for(std::time::Duration::from_secs(20), log);
    };
    has_logged("the previous one stays in use");
    assert_eq!(asked(&["broker", "status"], &old_ca).code, Some(0));
    std::fs::write(&certificate, former).expect("ours");

    assert_eq!(init(other.path(), &[]).code, Some(0));
    for name in ["mortarmq-cert.pem", "mortarmq-key.pem"] {
        std::fs::copy(other.path().join(name), begun.folder.path().join(name)).expect("ours");
    }
    let new_ca = other.path().join("mortarmq-ca.pem").to_str().expect("a path of text").to_owned();
    begun.broker.signal(rustix::process::Signal::HUP);
    has_logged("reloaded certificates and keys");
    for args in [&["broker", "status"][..], &["pub", "orders", "hello"]] {
        assert_eq!(asked(args, &new_ca).code, Some(0), "{args:?}");
        assert_eq!(asked(args, &old_ca).code, Some(3), "{args:?}");
    }
    let ended = crate::support::wait_for(std::time::Duration::from_secs(20), || consumer.try_wait().expect("ours"));
    assert_eq!(ended.code(), Some(0));
}

#[test]
fn a_command_without_the_ca_or_a_token_names_the_missing_flag() {
    let begun = Begun::new();
    let done = begun.ask(&["balance"], &[]);
    assert!(done.stderr.ends_with("pass the broker's CA with --tls-ca FILE\n"), "{}", done.stderr);
    for command in [&["balance"][..], &["pub", "orders", "x"]] {
        let done = begun.broker.run(&[command, &["--tls-ca", &begun.ca()]].concat());
        assert!(done.stderr.ends_with("pass --token or set MORTARMQ_TOKEN\n"), "{command:?}: {}", done.stderr);
    }
}
