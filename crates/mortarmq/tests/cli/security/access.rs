//! Authorization over real sockets: tokens, grants, and the configuration that `init` writes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use mortarmq_wire::ops::Connect;
use serde_json::json;
use ureq::tls::TlsConfig;

use crate::support::{Broker, Cluster, Done, run, run_with, wait_for};

/// The config entries of three tokens.
fn tokens() -> String {
    let line = |name: &str, token: &str, grants: &[&str]| {
        let mut args = vec!["hash-token", name, "--stdin", "--json"];
        args.extend_from_slice(grants);
        let done = run_with(&args, &[], token.as_bytes());
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        done.stdout.trim().to_owned()
    };
    let ops = line("ops", OPS, &["--admin"]);
    let shop = line("shop", SHOP, &["--produce", "orders*", "--create", "orders*"]);
    let reader = line("reader", READER, &["--consume", "orders"]);
    format!("[{ops},{shop},{reader}]")
}

const OPS: &str = "operator-secret-1";
const SHOP: &str = "shop-secret-000001";
const READER: &str = "reader-secret-0001";

struct Asker {
    broker: Broker,
    _folder: tempfile::TempDir,
}

impl Asker {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let broker = Broker::start_with(&folder.path().join("data"), &["--tokens", &tokens()]);
        Self { broker, _folder: folder }
    }

    /// Runs a command with a token. Returns its exit code, stdout and stderr.
    fn ask(&self, token: &str, args: &[&str]) -> (Option<i32>, String, String) {
        let environment = [
            ("MORTARMQ_SERVER", self.broker.client_addr.as_str()),
            ("MORTARMQ_ADMIN", self.broker.admin_addr.as_str()),
            ("MORTARMQ_TOKEN", token),
        ];
        let done = run_with(args, &environment, b"");
        (done.code, done.stdout, done.stderr)
    }

    fn must(&self, token: &str, args: &[&str]) -> String {
        let (code, stdout, stderr) = self.ask(token, args);
        assert_eq!(code, Some(0), "{args:?} with {token}: {stderr}");
        stdout
    }
}

#[test]
fn trace_reports_a_child_that_the_caller_may_not_read_and_succeeds() {
    let asker = Asker::new();
    asker.must(OPS, &["topics", "create", "orders", "--partitions", "1"]);
    asker.must(OPS, &["topics", "create", "audit", "--parent", "orders"]);
    asker.must(SHOP, &["pub", "orders", "hello"]);
    asker.must(OPS, &["sub", "audit", "--ack", "--group", "default", "--count", "1"]);
    let (code, stdout, stderr) = asker.ask(READER, &["trace", "orders", "0", "1"]);
    assert!(code == Some(0) && stderr.ends_with("orders->audit: not followed: no grant on audit\n"), "{stderr}");
    assert!(stdout.contains("\tcopied\t") && !stdout.contains("audit/default"), "{stdout}");
}

#[test]
#[ignore = "slow"]
fn each_action_asks_for_its_grant_and_a_refusal_names_it() {
    let asker = Asker::new();
    asker.must(SHOP, &["topics", "create", "orders", "--partitions", "1"]);
    asker.must(OPS, &["topics", "create", "audit"]);
    asker.must(SHOP, &["pub", "orders", "hello"]);
    asker.must(READER, &["sub", "orders", "--ack", "--group", "g", "--count", "1"]);
    asker.must(READER, &["peek", "orders"]);
    asker.must(READER, &["trace", "orders", "0", "1"]);
    asker.must(READER, &["balance", "orders"]);
    asker.must(SHOP, &["topics", "describe", "orders"]);
    asker.must(SHOP, &["broker", "status"]);
    asker.must(OPS, &["balance"]);
    for (token, args, told) in [
        (READER, &["pub", "orders", "x"][..], "\"produce\""),
        (SHOP, &["sub", "orders", "--ack", "--group", "g", "--count", "1"], "\"consume\""),
        (SHOP, &["topics", "create", "billing"], "\"create\""),
        (READER, &["topics", "delete", "orders"], "owner or an admin"),
        (SHOP, &["topics", "delete", "audit"], "owner or an admin"),
        (SHOP, &["peek", "orders"], "consume not allowed"),
        (SHOP, &["balance", "audit"], "no grant on this topic"),
        (READER, &["topics", "purge", "orders"], "admin privileges required"),
        (SHOP, &["topics", "describe", "audit"], "no grant on this topic"),
        (READER, &["groups", "seek", "orders/g", "--to", "earliest"], "admin privileges required"),
        (READER, &["groups", "delete", "orders/g"], "admin privileges required"),
    ] {
        let (code, stdout, stderr) = asker.ask(token, args);
        assert_eq!((code, stdout.as_str()), (Some(4), ""), "{args:?}: {stderr}");
        assert!(stderr.contains("FORBIDDEN") && stderr.contains(told), "{args:?}: {stderr}");
    }
    // A token does not see topics that it has no grant on.
    let listed = asker.must(SHOP, &["topics", "list"]);
    assert!(listed.contains("orders") && !listed.contains("audit"), "{listed}");
    assert_eq!(asker.must(OPS, &["balance", "orders"]).split('\t').nth(2), Some("1"), "nothing refused was stored");
    let (code, _, stderr) = asker.ask(SHOP, &["pub", "audit", "x"]);
    assert_eq!(code, Some(4), "{stderr}");
    assert!(stderr.contains("UNKNOWN_TOPIC"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn ownership_through_a_follower() {
    let cluster = Cluster::secured(3, &["--tokens", &tokens()]);
    let follower = cluster.leader_and_followers()[1];
    let run = |token: &str, command: &str| {
        let args: Vec<_> = command.split(' ').chain(["--token", token]).collect();
        cluster.nodes[follower].run(&args)
    };
    cluster.apis[follower].create_user("True", json!([]));

    for (token, command, code, output) in [
        (SHOP, "topics create orders", 0, "created"),
        (OPS, "topics create orders", 0, "existed"),
        (SHOP, "topics describe orders", 0, "owner\tshop"),
        (SHOP, "topics purge orders", 0, ""),
        (SHOP, "topics set orders owner=reader", 4, ""),
        (OPS, "topics set orders owner=True", 0, "owner\tTrue"),
        (OPS, "topics set orders owner=", 0, "owner"),
        (SHOP, "topics create orders", 0, "existed"),
        (SHOP, "topics delete orders", 4, ""),
        (OPS, "topics set orders owner=reader", 0, "owner\treader"),
        (READER, "topics delete orders", 0, "deleted"),
        (READER, "topics delete orders", 0, "not_found"),
        (OPS, "topics create audit", 0, "created"),
        (OPS, "topics set audit owner=shop", 0, "owner\tshop"),
        (SHOP, "topics delete audit", 4, ""),
    ] {
        let done = run(token, command);
        assert!(done.code == Some(code) && done.stdout.contains(output), "{command}: {}{}", done.stdout, done.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn a_wrong_token_gets_one_answer_everywhere_and_not_at_once() {
    let asker = Asker::new();
    asker.must(OPS, &["topics", "create", "orders"]);
    let mut told = Vec::new();
    for token in ["", "operator-secret-", "operator-secret-12", "ops"] {
        let begun = Instant::now();
        let (code, _, stderr) = asker.ask(token, &["pub", "orders", "x"]);
        assert!(begun.elapsed() >= Duration::from_millis(100), "a guess is slow");
        assert_eq!(code, Some(4), "{stderr}");
        assert!(stderr.contains("AUTH_FAILED"), "{stderr}");
        told.push(stderr);
        let (code, _, stderr) = asker.ask(token, &["balance"]);
        assert_eq!(code, Some(4), "{stderr}");
        assert!(stderr.contains("NOT_AUTHENTICATED"), "{stderr}");
    }
    told.dedup();
    assert_eq!(told.len(), 1, "{told:?}");
    // Health checks need no token.
    let health = asker.broker.get("/healthz").expect("it listens and answers");
    assert!(health.0 == 200, "{health:?}");
    let log = asker.broker.log_since_start();
    assert!(log.contains("client rejected: unknown token"), "{log}");
    for secret in [OPS, "operator-secret-", "sha256"] {
        assert!(!log.contains(secret), "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn init_writes_a_configuration_that_works_and_is_never_written_over() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("mortarmq.toml");
    let file = path.to_str().expect("text");
    let done = run(&["init", file]);
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    let token = |name: &str| {
        let line = done.stdout.lines().find(|line| line.starts_with(name)).expect("a line for each token");
        line.split_whitespace().nth(1).expect("the token").to_owned()
    };
    let written = std::fs::read_to_string(&path).expect("a file");
    assert!(!written.contains(&token("admin")) && !written.contains(&token("app")), "digests only");
    assert_eq!(std::fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
    let checked = run(&["config", "check", file]);
    assert_eq!((checked.code, checked.stdout), (Some(0), format!("{file}: valid, 8 keys set\n")));
    let shown = run(&["config", "show", "--config", file]);
    assert!(shown.stdout.contains("tokens\t[admin, app]\t"), "{}", shown.stdout);
    assert!(shown.stdout.contains("users\t[admin]\t"), "{}", shown.stdout);
    assert!(!shown.stdout.contains("sha256") && !shown.stdout.contains("argon2"), "{}", shown.stdout);
    let again = run(&["init", file]);
    assert_eq!(again.code, Some(1), "{}", again.stdout);
    assert_eq!(std::fs::read_to_string(&path).expect("a file"), written, "it was left as it was");

    let broker = Broker::start_with(&folder.path().join("data"), &["--config", file]);
    let ca = folder.path().join("mortarmq-ca.pem");
    let ask = |token: &str, args: &[&str]| {
        let environment = [
            ("MORTARMQ_SERVER", broker.client_addr.as_str()),
            ("MORTARMQ_TOKEN", token),
            ("MORTARMQ_TLS_CA", ca.to_str().expect("text")),
        ];
        run_with(args, &environment, b"")
    };
    assert_eq!(ask(&token("app"), &["topics", "create", "orders"]).code, Some(0));
    assert_eq!(ask(&token("app"), &["pub", "orders", "hello"]).code, Some(0));
    assert_eq!(ask(&token("app"), &["topics", "delete", "orders"]).code, Some(0));
    assert_eq!(ask(&token("admin"), &["topics", "create", "orders"]).code, Some(0));
    assert_eq!(ask(&token("app"), &["topics", "delete", "orders"]).code, Some(4));
    assert_eq!(ask(&token("admin"), &["topics", "delete", "orders"]).code, Some(0));
}

#[test]
fn what_is_wrong_with_a_configuration_or_a_token_is_said_without_starting_a_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("node.toml");
    std::fs::write(&path, "listen_client = \"0.0.0.0:7188\"\n").expect("written");
    let done = run(&["config", "check", path.to_str().expect("text")]);
    assert_eq!(done.code, Some(2));
    assert!(done.stderr.contains("without credentials") && done.stderr.contains("mortarmq init"), "{}", done.stderr);
    for (args, told) in [
        (&["hash-token", "a"][..], "would have no permissions"),
        (&["hash-token", "a", "--produce", "a b"], "invalid pattern \"a b\""),
        (&["hash-token", "", "--admin"], "needs a name"),
        (&["hash-token", "a", "--admin", "--stdin"], "the token must have at least"),
    ] {
        let done = run(args);
        assert_eq!((done.code, done.stdout.as_str()), (Some(2), ""), "{args:?}: {}", done.stderr);
        assert!(done.stderr.contains(told), "{args:?}: {}", done.stderr);
    }
}

#[test]
#[ignore = "slow"]
fn lists_show_what_their_reader_may_see() {
    let asker = Asker::new();
    asker.must(OPS, &["topics", "create", "orders", "--partitions", "1"]);
    asker.must(OPS, &["topics", "create", "secret-plans", "--partitions", "1"]);
    asker.must(OPS, &["pub", "orders", "x"]);
    asker.must(OPS, &["pub", "secret-plans", "x"]);
    asker.must(OPS, &["sub", "orders", "--ack", "--group", "g", "--count", "1"]);
    asker.must(OPS, &["sub", "secret-plans", "--ack", "--group", "g", "--count", "1"]);
    for path in ["/v1/topics", "/stats", "/v1/balance", "/stats?topic=orders&topic=secret-plans"] {
        let all = get(&asker.broker, path, &format!("Bearer {OPS}"));
        assert!(all.1.contains("\"orders\""), "{path}: {all:?}");
        assert!(all.1.contains("secret-plans") || path.contains('?'), "{path}: {all:?}");
        let some = get(&asker.broker, path, &format!("Bearer {READER}"));
        assert!(some.0 == 200 && some.1.contains("\"orders\""), "{path}: {some:?}");
        assert!(!some.1.contains("secret-plans"), "{path}: {some:?}");
    }
    // The command counts only the groups that the token can see.
    assert_eq!(asker.must(READER, &["balance"]), "orders\tg\t1\t1\t0\t0\t0\t0\n");
    let one = get(&asker.broker, "/v1/balance?topic=secret-plans", &format!("Bearer {READER}"));
    assert!(one.0 == 403, "{one:?}");
}

#[test]
#[ignore = "slow"]
fn a_user_is_let_in_over_http_with_the_password_and_locked_after_five_wrong_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let password = "correct horse battery";
    let hashed = run_with(&["hash-password", "ada", "--consume", "orders", "--json"], &[], password.as_bytes());
    assert_eq!(hashed.code, Some(0), "{}", hashed.stderr);
    assert!(!hashed.stdout.contains(password) && hashed.stderr.is_empty(), "{}{}", hashed.stdout, hashed.stderr);
    assert_eq!(run_with(&["hash-password", "ada", "--admin"], &[], b"short").code, Some(2));
    // Configuring only a user still makes every listener require authentication.
    let users = format!("[{}]", hashed.stdout.trim());
    let broker = Broker::start_with(&folder.path().join("data"), &["--users", &users]);
    assert!(broker.banner().iter().any(|line| line.contains("token or password required")), "{:?}", broker.banner());
    assert_eq!(broker.run(&["topics", "list"]).code, Some(4));
    let basic = |name: &str, password: &str| {
        use base64::Engine as _;
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}")))
    };
    assert_eq!(get(&broker, "/v1/broker", &basic("ada", password)).0, 200);
    assert_eq!(get(&broker, "/v1/defaults", &basic("ada", password)).0, 403);
    assert_eq!(get(&broker, "/v1/broker", &format!("Bearer {password}")).0, 401);
    for number in 0..5 {
        assert_eq!(get(&broker, "/v1/broker", &basic("ada", &format!("wrong {number}"))).0, 401);
    }
    let locked = get(&broker, "/v1/broker", &basic("ada", password));
    assert!(locked.0 == 429 && locked.1.contains("too many failed"), "{locked:?}");
    assert_eq!(get(&broker, "/v1/broker", &basic("eve", password)).0, 401);
}

/// Sends SIGHUP and waits until the node has handled it. The certificates are the last step.
fn reload(broker: &Broker) {
    let reloads = || broker.log_since_start().matches("no certificates to reload").count();
    let before = reloads();
    broker.signal(rustix::process::Signal::HUP);
    wait_for(Duration::from_secs(20), || (reloads() > before).then_some(()));
}

#[test]
fn sighup_adds_and_removes_credentials_but_never_opens_the_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("node.json");
    let all: Vec<serde_json::Value> = serde_json::from_str(&tokens()).expect("JSON");
    let write = |config: serde_json::Value| std::fs::write(&path, config.to_string()).expect("written");
    write(json!({"tokens": all[..2], "admin_password": "horse"}));
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).expect("ours");
    let broker = Broker::start_with(&folder.path().join("data"), &["--config", path.to_str().expect("text")]);
    assert!(broker.log_since_start().contains("node.json holds a secret and is world-readable"));
    // The last one is admin:horse.
    let headers = [
        format!("Bearer {OPS}"),
        format!("Bearer {SHOP}"),
        format!("Bearer {READER}"),
        "Basic YWRtaW46aG9yc2U=".into(),
    ];
    let statuses = || headers.each_ref().map(|header| get(&broker, "/v1/topics", header).0);
    assert_eq!(statuses(), [200, 200, 401, 200]);
    for (config, expected) in [
        (json!({"tokens": [all[0], all[2]]}), [200, 401, 200, 401]),
        (json!({"tokens": "invalid"}), [200, 401, 200, 401]),
        (json!({"listen_ws": "0.0.0.0:1"}), [401; 4]),
        (json!({"tokens": all, "admin_password": "horse"}), [200; 4]),
        (json!({}), [401; 4]),
    ] {
        let is_invalid = config["tokens"] == "invalid";
        write(config);
        reload(&broker);
        if is_invalid || expected.contains(&200) {
            assert_eq!(get(&broker, "/readyz", &headers[0]).1.contains("reload"), is_invalid);
        }
        assert_eq!(statuses(), expected, "{}", broker.log_since_start());
    }
}

#[test]
fn the_read_grant_shows_messages_and_metrics_and_changes_nothing() {
    let cluster = Cluster::secured(1, &[]);
    let admin = &cluster.apis[0];
    let [orders, _] = ["orders", "hidden"].map(|name| admin.create(name, json!({"partitions": 1})));
    orders.post("/produce", r#""secret""#).expect(202);
    let watcher = admin.create_user("watcher", json!([{"action": "read", "patterns": ["orders"]}]));
    orders.patch(json!({"owner": "watcher"})).expect(200);

    let listed = watcher.get("/v1/topics/orders/jobs?state=pending&include_messages=true").expect(200).json();
    assert_eq!(listed["jobs"][0]["message"]["payload"], "secret");
    let job = format!("/v1/jobs/{}", listed["jobs"][0]["id"].as_str().unwrap());
    watcher.get(&format!("{job}/saved")).expect(200);
    for route in [&format!("{job}/cancel"), "/v1/topics/orders/purge", "/v1/topics/orders/produce"] {
        watcher.post(route, json!({})).expect(403);
    }
    watcher.topic("orders").consume("").expect(403);
    watcher.delete("/v1/topics/orders").expect(403);

    let metrics = watcher.get("/metrics").expect(200).text;
    assert!(metrics.contains("orders") && !metrics.contains("hidden\""), "{metrics}");
}

#[test]
fn rejected_clients_cannot_flood_the_log() {
    let mut asker = Asker::new();
    let mut hello = bytes::BytesMut::new();
    Connect { token: b"wrong", client_name: b"flood", wants_job_ids: false }.encode(&mut hello).expect("a frame");
    let connect = |_| {
        let mut stream = TcpStream::connect(&asker.broker.client_addr).expect("the node listens");
        stream.write_all(&hello).expect("sent");
        stream
    };
    for mut stream in (0..200).map(connect).collect::<Vec<_>>() {
        stream.read_to_end(&mut Vec::new()).expect("the rejection");
    }
    assert_eq!(asker.broker.stop(), Some(0));
    let log = asker.broker.log_since_start();
    let counts = log.split("suppressed repeated log lines lines=").skip(1);
    let suppressed: usize = counts.filter_map(|rest| rest.split(' ').next()?.parse::<usize>().ok()).sum();
    assert!(suppressed >= 100 && suppressed + log.matches("client rejected").count() == 200, "{log}");
}

/// Status and body of a GET.
fn get(broker: &Broker, path: &str, authorization: &str) -> (u16, String) {
    broker.get_with(path, Some(authorization), TlsConfig::default()).expect("it responds")
}

#[test]
#[ignore = "slow"]
fn sighup_closes_the_open_connections_of_a_removed_token_and_no_others() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("node.json");
    let all: Vec<serde_json::Value> = serde_json::from_str(&tokens()).expect("JSON");
    std::fs::write(&path, json!({"tokens": all}).to_string()).expect("written");
    let broker = Broker::start_with(&folder.path().join("data"), &["--config", path.to_str().expect("text")]);
    broker.rows(&["topics", "create", "orders", "--token", OPS]);
    let subscribe = |token| {
        let mut command =
            broker.command(&["sub", "orders", "--ack", "--group", token, "--count", "1", "--token", token]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs")
    };
    let consumers = [READER, OPS].map(subscribe);
    let groups = || broker.rows(&["groups", "list", "orders", "--token", OPS]);
    wait_for(Duration::from_secs(20), || [READER, OPS].iter().all(|name| groups().contains(name)).then_some(()));
    std::fs::write(&path, json!({"tokens": all[..2]}).to_string()).expect("written");
    reload(&broker);
    broker.rows(&["pub", "orders", "hello", "--token", SHOP]);
    let [removed, kept] = consumers.map(|child| Done::of(child.wait_with_output().expect("it ends")));
    assert!(removed.stdout.is_empty() && removed.stderr.contains("AUTH_FAILED"), "{removed:?}");
    assert!(kept.stdout.contains("hello") && !kept.stderr.contains("connect"), "{kept:?}");
}
