//! Node shutdown, and the log output up to that point.

use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::process::{Child, Stdio};
use std::time::Duration;

use mortarmq_lossyfs::LossyFs;
use mortarmq_util::testing::skip_test;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::{Broker, Done, broker_with_topic, free_port, mortarmq, run, wait_for};

#[test]
#[ignore = "slow"]
fn one_signal_ends_a_node_gracefully_and_its_next_start_reads_a_checkpoint() {
    for signal in [Signal::TERM, Signal::INT] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut broker = Broker::start(&folder.path().join("data"));
        broker.rows(&["topics", "create", "orders"]);
        broker.rows(&["pub", "orders", "x", "--count", "100"]);
        broker.signal(signal);
        assert_eq!(broker.wait_for_end(), Some(0));
        assert!(broker.log_since_start().contains("stopped"), "{}", broker.log_since_start());
        broker.restart();
        assert!(broker.found.starts_with("recovered 100 messages"), "{}", broker.found);
    }
}

#[test]
#[ignore = "slow"]
fn a_second_signal_ends_a_node_at_once_and_nothing_confirmed_is_lost() {
    if let Err(reason) = LossyFs::is_available() {
        return skip_test(reason);
    }
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path().join("disk");
    std::fs::create_dir(&at).expect("a folder");
    let disk = LossyFs::mount(&at).expect("a file system");
    let mut broker = Broker::start(&disk.mount_point().join("data"));
    broker.rows(&["topics", "create", "orders"]);
    broker.rows(&["pub", "orders", "x", "--count", "10"]);
    // The checkpoint of a graceful stop takes several syncs. A sync in flight keeps the process alive until it completes.
    disk.set_sync_delay(Duration::from_secs(2));
    broker.signal(Signal::TERM);
    let log = || broker.log_since_start().contains("a second signal exits immediately").then_some(());
    wait_for(Duration::from_secs(10), log);
    broker.signal(Signal::INT);
    assert_eq!(broker.wait_for_end(), Some(143));
    disk.set_sync_delay(Duration::ZERO);
    broker.restart();
    assert!(broker.found.starts_with("recovered 10 messages"), "{}", broker.found);
}

#[test]
fn a_stop_answers_the_http_request_in_progress_and_closes_idle_connections() {
    let (_folder, mut broker) = broker_with_topic(&[]);
    let [mut idle, mut busy] = [(); 2].map(|()| TcpStream::connect(&broker.listen.http).unwrap());
    let head = "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: 2\r\nExpect: 100-continue";
    write!(busy, "POST /v1/topics/orders/produce HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    busy.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).unwrap();

    broker.signal(Signal::TERM);
    assert_eq!(idle.read(&mut [0]).unwrap_or(0), 0);
    let mut response = String::new();
    _ = busy.write_all(b"{}").and_then(|()| busy.read_to_string(&mut response));
    assert!(response.starts_with("HTTP/1.1 "), "{response:?}");
    assert_eq!(broker.wait_for_end(), Some(0));
}

#[test]
fn the_end_of_its_input_stops_a_node_only_on_request() {
    for flags in [&["--stop-on-eof"][..], &[]] {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let mut serve = mortarmq();
        serve.arg("serve").args(flags).arg("--data-dir").arg(folder.path().join("data"));
        serve.args(["client", "admin", "http"].map(|name| format!("--listen-{name}=127.0.0.1:0")));
        serve.arg("--disk-reserve-bytes=0").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut node = Process(serve.spawn().expect("the binary runs"));

        // Without the flag, the node starts although its input has ended.
        let input = node.0.stdin.take().filter(|_| !flags.is_empty());
        let mut banner = BufReader::new(node.0.stdout.take().expect("it is piped")).lines();
        assert!(banner.any(|line| line.expect("it is text") == "ready"), "{flags:?}");

        if let Some(mut input) = input {
            input.write_all(b"any text\n").expect("the node reads its input");
            drop(input);
            let status = wait_for(Duration::from_secs(30), || node.0.try_wait().expect("it is a child"));
            assert_eq!(status.code(), Some(0));
        }
    }
}

/// A pipe that is full, and its reader, which must stay open.
fn stalled_pipe() -> (PipeReader, OwnedFd) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("it is open");
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).expect("it is open");
    (reader, writer.into())
}

/// Kills the process on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
#[ignore = "slow, and needs Linux"]
fn a_node_serves_and_exits_when_its_output_is_closed_full_or_stalled() {
    let closed = std::io::pipe().expect("a pipe").1.into();
    let full = File::options().write(true).open("/dev/full").expect("a device that is always full").into();
    let (_reader, stalled) = stalled_pipe();
    for output in [closed, full, stalled] {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
        let [client, admin] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let serve = || {
            let mut command = mortarmq();
            command.args(["serve", "--log-level", "debug", "--listen-client", &client, "--listen-admin", &admin]);
            command.args(["--listen-http", "off", "--disk-reserve-bytes", "0", "--data-dir"]).arg(folder.path());
            let copy = || output.try_clone().expect("a descriptor");
            Process(command.stdout(copy()).stderr(copy()).spawn().expect("the binary runs"))
        };
        let exit_code =
            |mut node: Process| wait_for(Duration::from_secs(20), || node.0.try_wait().expect("ours")).code();
        let node = serve();
        wait_for(Duration::from_secs(20), || {
            run(&["broker", "ready", "--admin", &admin]).code.filter(|code| *code == 0)
        });
        for command in [&["topics", "create", "orders"][..], &["pub", "orders", "x"]] {
            assert_eq!(run(&[command, &["--server", &client]].concat()).code, Some(0));
        }
        assert_eq!(exit_code(serve()), Some(1), "the directory is locked");
        kill_process(Pid::from_child(&node.0), Signal::TERM).expect("it runs");
        assert_eq!(exit_code(node), Some(0));
    }
}

fn objects(log: &str) -> Vec<Value> {
    let object = |line: &str| {
        let object: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        for name in ["time", "level", "target", "message"] {
            assert!(object[name].is_string(), "{name} in {line}");
        }
        assert!(object["fields"].is_object(), "{line}");
        object
    };
    log.lines().map(object).collect()
}

#[test]
#[ignore = "slow"]
fn every_line_of_a_json_log_is_one_object() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = ["--log-format", "json", "--log-level", "trace"];
    let mut broker = Broker::start_with(&folder.path().join("data"), &flags);
    broker.rows(&["topics", "create", "orders"]);
    broker.rows(&["pub", "orders", "two\nlines", "--count", "10"]);
    broker.rows(&["sub", "orders", "--ack", "--group", "g", "--count", "5"]);
    broker.signal(Signal::HUP);
    wait_for(Duration::from_secs(20), || broker.log_since_start().contains("SIGHUP").then_some(()));
    assert_eq!(broker.stop(), Some(0));
    let lines = objects(&broker.log_since_start());
    assert!(lines.iter().any(|line| line["message"] == "stopped" && line["level"] == "info"), "{lines:?}");

    // A startup failure is also logged as an object, with a remedy.
    let (held, address) = {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        (listener, address)
    };
    let mut command = mortarmq();
    command.args(["serve", "--dev", "--listen-client", &address, "--listen-admin", "127.0.0.1:0"]);
    command.args(["--listen-http", "127.0.0.1:0", "--data-dir"]);
    let done = Done::of(command.arg(folder.path().join("data")).args(flags).output().expect("the binary runs"));
    drop(held);
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    let lines = objects(&done.stderr);
    let last = lines.last().expect("it says why");
    assert!(last["level"] == "error" && last["fields"]["remedy"].is_string(), "{last}");
}
