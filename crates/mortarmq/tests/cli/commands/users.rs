//! Tests of `users`.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use serde_json::json;

use crate::http::client::Api;
use crate::support::{Broker, Done, mortarmq, run_with};

/// A node with one token, which has the admin grant.
struct Secured {
    broker: Broker,
    folder: tempfile::TempDir,
}

impl Secured {
    fn start() -> Self {
        Self::start_in(tempfile::tempdir().expect("a folder"))
    }

    fn start_in(folder: tempfile::TempDir) -> Self {
        let entry = run_with(&["hash-token", "admin", "--stdin", "--admin", "--json"], &[], TOKEN.as_bytes()).stdout;
        let broker = Broker::start_with(&folder.path().join("data"), &["--tokens", &format!("[{entry}]")]);
        Self { broker, folder }
    }

    fn restart(mut self) -> Self {
        self.broker.stop();
        Self::start_in(self.folder)
    }

    fn users(&self, args: &[&str], input: &str) -> Done {
        let environment = [("MORTARMQ_ADMIN", self.broker.admin_addr.as_str()), ("MORTARMQ_TOKEN", TOKEN)];
        run_with(&[&["users"], args].concat(), &environment, input.as_bytes())
    }

    fn rows(&self, args: &[&str], input: &str) -> String {
        let done = self.users(args, input);
        assert_eq!(done.code, Some(0), "{args:?}: {}", done.stderr);
        done.stdout
    }

    /// The status of a request with these credentials, given as `name:password`.
    fn status_as(&self, credentials: &str) -> u16 {
        use base64::Engine as _;
        let header = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(credentials));
        self.broker.get_with("/v1/topics", Some(&header), Default::default()).expect("a response").0
    }
}

#[test]
#[ignore = "slow"]
fn a_user_is_created_shown_changed_and_deleted() {
    let node = Secured::start();
    let create = ["create", "ada", "--produce", "orders", "--produce", "log.*", "--consume", "orders", "--header"];
    let created = node.rows(&create, "first password\r\n");
    let start = "name\tgrants\troot\tsource\tcreated\tupdated\n\
                 ada\tproduce:orders,produce:log.*,consume:orders\tfalse\tcluster\t20";
    assert!(created.starts_with(start), "{created}");
    assert!(node.rows(&["list"], "").contains(created.lines().nth(1).expect("a row")));
    assert_eq!(node.rows(&["describe", "ada"], ""), "produce\torders\nproduce\tlog.*\nconsume\torders\n");
    assert_eq!(node.status_as("ada:first password"), 200);

    assert_eq!(node.rows(&["set-password", "ada"], "second password"), "changed\n");
    assert_eq!((node.status_as("ada:first password"), node.status_as("ada:second password")), (401, 200));

    assert!(node.rows(&["set-grants", "ada", "--grant-admin"], "").starts_with("ada\tadmin\t"));
    assert_eq!(node.rows(&["describe", "ada"], ""), "admin\t-\n");
    assert!(node.rows(&["set-grants", "ada", "--no-grants"], "").starts_with("ada\t-\t"));

    assert_eq!(node.rows(&["delete", "ada"], ""), "deleted\n");
    assert_eq!(node.status_as("ada:second password"), 401);
    assert!(!node.rows(&["list"], "").contains("ada"));
}

#[test]
#[ignore = "slow"]
fn user_that_a_token_hides_can_be_deleted() {
    let mut node = Secured::start();
    node.rows(&["create", "ada", "--no-grants"], "first password");
    node.broker.stop();

    let hash =
        |name, token: &str| run_with(&["hash-token", name, "--stdin", "--admin", "--json"], &[], token.as_bytes());
    let tokens = format!("[{},{}]", hash("admin", TOKEN).stdout, hash("ada", &format!("{TOKEN}-of-ada")).stdout);
    node.broker = Broker::start_with(&node.folder.path().join("data"), &["--tokens", &tokens]);
    assert_eq!(node.rows(&["delete", "ada"], ""), "deleted\n");
    assert!(node.users(&["delete", "ada"], "").stderr.contains("in the configuration"));

    assert_eq!(node.restart().status_as("ada:first password"), 401);
}

#[test]
fn delete_lists_leftovers() {
    let node = Secured::start();
    let admin = Api::new(&node.broker.admin_addr).with("authorization", &format!("Bearer {TOKEN}"));
    let grants = ["create", "produce", "consume"].map(|action| json!({"action": action, "patterns": ["*"]}));
    let ada = admin.create_user("ada", json!(grants));
    admin.create_user("bob", json!(grants));

    admin.create("shared", json!({}));
    admin.post("/v1/exchanges", json!({"name": "events", "type": "fanout"})).expect(201);
    admin.post("/v1/exchanges/events/bind", json!({"topic": "shared"})).expect(204);
    ada.create("inbox", json!({}));
    ada.post("/v1/exchanges", json!({"name": "own", "type": "fanout"})).expect(201);
    ada.post("/v1/exchanges/events/bind", json!({"topic": "inbox"})).expect(204);
    let schedule = json!({"interval_ms": 3_600_000, "message": {"payload": 1}});
    ada.put("/v1/topics/shared/schedules/hourly", schedule).expect(201);

    let done = node.users(&["delete", "ada"], "");
    assert_eq!((done.code, done.stdout.as_str()), (Some(0), "deleted\n"));
    let expected = [
        "  topic inbox",
        "  exchange own",
        "  binding from exchange events to topic inbox, key \"\"",
        "  schedule hourly of topic shared, which keeps publishing",
    ];
    assert_eq!(Vec::from_iter(done.stderr.lines().skip(1)), expected);
    assert_eq!(node.users(&["delete", "bob"], "").stderr, "");
}

#[test]
#[ignore = "slow"]
fn a_rejected_change_names_its_cause_and_never_the_password() {
    let node = Secured::start();
    let before = node.rows(&["create", "ada", "--consume", "orders"], "a password");
    let long = "a password ".repeat(7);
    for (args, password, code, cause) in [
        (&["create", "ada", "--consume", "orders"][..], "a password", 4, "exists"),
        (&["create", "bob"], "a password", 2, "would have no permissions"),
        (&["create", "bob", "--consume", "orders"], "short", 2, "at least 8 characters"),
        (&["create", "bob", "--consume", "orders"], &long, 4, "72"),
        (&["create", "bob", "--consume", "a b"], "a password", 4, "pattern"),
        (&["create", "b/b", "--consume", "orders"], "a password", 4, "name"),
        (&["set-grants", "ada"], "", 2, "--no-grants"),
        (&["set-password", "bob"], "a password", 4, "user"),
        (&["describe", "bob"], "", 4, "user"),
        (&["delete", "bob"], "", 4, "user"),
    ] {
        let done = node.users(args, password);
        assert!(done.code == Some(code) && done.stderr.contains(cause), "{args:?}: {done:?}");
        assert!(!done.stderr.contains("a password a") && done.stdout.is_empty(), "{args:?}: {done:?}");
    }
    assert!(node.rows(&["list"], "").contains(&before));
}

/// Runs a command on a terminal and types each entry at its prompt. Returns the result and everything the terminal
/// showed.
fn at_prompts(mut command: Command, entries: &[&str]) -> (Done, String) {
    let (mut ours, theirs) = crate::support::terminal();
    let both = |file: &File| file.try_clone().expect("a descriptor");
    let child = command.stdin(both(&theirs)).stderr(theirs).stdout(Stdio::piped()).spawn().expect("the binary runs");
    drop(command);
    let mut shown = Vec::new();
    for entry in entries {
        let begin = shown.len();
        while !shown[begin..].ends_with(b": ") {
            let mut byte = [0];
            ours.read_exact(&mut byte).expect("a prompt");
            shown.extend(byte);
        }
        writeln!(ours, "{entry}").expect("the command reads");
    }
    // The read ends with an error when the command exits.
    let _ = ours.read_to_end(&mut shown);
    (Done::of(child.wait_with_output().expect("it ends")), String::from_utf8(shown).expect("text"))
}

#[test]
#[ignore = "slow"]
fn a_terminal_prompts_twice_for_the_password_and_does_not_echo_it() {
    let node = Secured::start();
    let create = || {
        let mut command = mortarmq();
        command.args(["users", "create", "ada", "--no-grants", "--admin", &node.broker.admin_addr, "--token", TOKEN]);
        command
    };
    let (done, shown) = at_prompts(create(), &["correct horse", "correct house"]);
    assert!(done.code == Some(2) && shown.contains("the passwords differ"), "{shown}");
    let (done, shown) = at_prompts(create(), &["correct horse"; 2]);
    assert_eq!((done.code, shown.as_str()), (Some(0), "password: \r\nrepeat the password: \r\n"));
    assert_eq!(node.status_as("ada:correct horse"), 200);
}

#[test]
#[ignore = "slow"]
fn no_command_echoes_a_secret_that_is_typed() {
    let folder = tempfile::tempdir().expect("a folder");
    for (args, entries) in [
        (["hash-password", "ada", "--admin", "--json"], &[TOKEN; 2][..]),
        (["hash-token", "ada", "--admin", "--stdin"], &[TOKEN]),
        (["context", "add", "work", "--token-stdin"], &[TOKEN]),
    ] {
        let mut command = mortarmq();
        command.args(args).env("XDG_CONFIG_HOME", folder.path());
        let (done, shown) = at_prompts(command, entries);
        assert!(done.code == Some(0) && !shown.contains(TOKEN), "{args:?}: {shown}");
    }
}

const TOKEN: &str = "mq_the-token-of-the-user-tests";
