//! Tests of starting nodes: addresses, paths, systemd, containers and a cluster on one machine.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use mortarmq_testbed::cluster::Reservation;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Broker, Done, free_port, mortarmq, run, run_with, wait_for};

/// A process that is stopped with SIGTERM on drop, and the lines that it printed before `ready`.
struct Started(Child, String);

impl Started {
    fn of(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        Self(child, lines.take_while(|line| line != "ready").map(|line| line + "\n").collect())
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// The system's temporary directory can be in memory, where a node does not start.
fn on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// `serve` in a directory, with its addresses in the environment.
fn serve(dir: &Path, admin: &str) -> Command {
    let mut command = mortarmq();
    command.args(["serve", "--disk-reserve-bytes", "0"]).current_dir(dir).stderr(Stdio::null());
    command.envs(["CLIENT", "HTTP"].map(|key| (format!("MORTARMQ_LISTEN_{key}"), "127.0.0.1:0")));
    command.env("MORTARMQ_LISTEN_ADMIN", admin);
    command
}

#[test]
fn a_port_in_use_fails_the_start_before_anything_is_written() {
    let (folder, taken) = (on_disk(), TcpListener::bind("127.0.0.1:0").unwrap());
    let done = Done::of(
        serve(folder.path(), &taken.local_addr().unwrap().to_string()).stderr(Stdio::piped()).output().unwrap(),
    );
    assert!(done.code == Some(1) && done.stderr.contains("listen_admin"), "{done:?}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}

#[test]
fn the_default_http_port_in_use_fails_the_start() {
    // If this fails, another program has the port.
    let (folder, _taken) = (on_disk(), TcpListener::bind("127.0.0.1:7191"));
    let mut command = serve(folder.path(), "127.0.0.1:0");
    command.env_remove("MORTARMQ_LISTEN_HTTP").arg("--stop-on-eof").stdin(Stdio::piped()).stderr(Stdio::piped());

    let mut node = command.spawn().unwrap();
    wait_for(Duration::from_secs(20), || node.try_wait().unwrap());
    let done = Done::of(node.wait_with_output().unwrap());
    assert!(done.code == Some(1) && done.stderr.contains("listen_http"), "{done:?}");
}

#[test]
#[cfg(target_os = "linux")]
fn p1_a_lasting_node_refuses_a_directory_that_is_missing_or_in_memory() {
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let [file, data] = ["mortarmq.toml", "data"].map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    assert_eq!(run(&["init", &file]).code, Some(0));
    std::fs::remove_dir(&data).unwrap();

    for (flag, path, cause) in [("--config", &file, "does not exist"), ("--data-dir", &data, "is on tmpfs")] {
        let done = run(&["serve", flag, path]);
        assert!(done.code == Some(1) && done.stderr.contains(cause), "{done:?}");
    }
}

#[test]
fn data_in_the_working_directory_gives_a_warning() {
    let folder = on_disk();
    let dir = folder.path();
    drop(Started::of(&mut serve(dir, "127.0.0.1:0")));
    std::fs::create_dir(dir.join("new")).unwrap();
    std::fs::write(dir.join("new/node.toml"), "data_dir = 'data'").unwrap();

    let log = std::fs::File::create(dir.join("log")).unwrap();
    drop(Started::of(serve(dir, "127.0.0.1:0").args(["--config", "new/node.toml"]).stderr(log)));

    let log = std::fs::read_to_string(dir.join("log")).unwrap();
    assert!(log.contains(r#"using "data" in the working directory, as "new/data" has no data"#), "{log}");
}

#[test]
fn dev_keeps_a_loopback_address_from_the_environment_and_systemd_is_notified() {
    let (folder, admin) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    let systemd = UnixDatagram::bind(folder.path().join("notify")).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let next = || {
        let mut state = [0; 64];
        systemd.recv(&mut state).map(|bytes| state[..bytes].to_vec()).unwrap()
    };
    let node = Started::of(serve(folder.path(), &admin).arg("--dev").env("NOTIFY_SOCKET", "notify"));
    assert!(node.1.contains(&admin), "{}", node.1);
    assert_eq!(next(), b"READY=1");
    drop(node);
    assert_eq!(next(), b"STOPPING=1");
}

#[test]
fn the_files_of_init_can_be_moved_and_the_health_check_needs_no_ca() {
    let (folder, admin) = (on_disk(), format!("127.0.0.1:{}", free_port()));
    let path = |name| folder.path().join(name);
    std::fs::create_dir(path("made")).unwrap();
    assert_eq!(run(&["init", path("made/mortarmq.toml").to_str().unwrap()]).code, Some(0));
    std::fs::rename(path("made"), path("etc")).unwrap();
    let start = || Started::of(serve(folder.path(), &admin).args(["--config", "etc/mortarmq.toml"]));
    let check = || run_with(&["broker", "ready", "--local"], &[("MORTARMQ_LISTEN_ADMIN", &admin)], b"").code;
    let node = start();
    assert!(node.1.contains("data    etc/data (new)") && node.1.contains("https://"), "{}", node.1);
    assert_eq!(check(), Some(0));
    drop(node);
    assert_eq!(check(), Some(3));

    // Version 0.1.0 kept the data, and looked for a relative key, in the working directory.
    std::fs::rename(path("etc/data"), path("data")).unwrap();
    std::fs::rename(path("etc/mortarmq-key.pem"), path("mortarmq-key.pem")).unwrap();
    assert!(start().1.contains("data    ./data (recovered"));
    std::fs::create_dir(path("etc/data")).unwrap();
    std::fs::copy(path("data/identity"), path("etc/data/identity")).unwrap();
    assert_eq!(start().0.wait().unwrap().code(), Some(2), "two directories with data");
}

#[test]
fn an_anonymous_node_warns_and_serves_the_hosts_that_cannot_be_rebound() {
    let folder = on_disk();
    let broker = Broker::start_with(&folder.path().join("data"), &["--allow-anonymous"]);
    assert!(
        broker.log_since_start().contains("NO AUTHENTICATION") && broker.banner().concat().contains("OPEN: anyone")
    );
    for (host, status) in [("broker:7191", 200), ("10.0.0.7", 200), ("[fd00::1]:1", 200), ("queue.example", 403)] {
        let (mut stream, mut response) = (TcpStream::connect(&broker.listen.http).unwrap(), String::new());
        write!(stream, "GET /v1/topics HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{host}: {response}");
    }
}

#[test]
#[ignore = "slow"]
fn a_local_cluster_survives_a_killed_node_and_keeps_its_data() {
    let folder = on_disk();
    let mut ports = Reservation::default();
    let offsets = || (0..3).flat_map(|node| 100 * node..100 * node + 4).skip(1);
    let port =
        std::iter::repeat_with(free_port).find(|port| offsets().all(|offset| ports.try_claim(port + offset))).unwrap();
    let start = || {
        Started::of(
            mortarmq().args(["local-cluster", "-p", &port.to_string()]).current_dir(&folder).stderr(Stdio::piped()),
        )
    };
    let [servers, admins] =
        [0, 2].map(|at| [0, 100, 200].map(|node| format!("localhost:{}", port + node + at)).join(", "));
    let rows = |args: &[&str]| {
        let done = run(&[&["--server", &servers, "--admin", &admins], args].concat());
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
        done.stdout
    };
    let mut cluster = start();
    assert!(cluster.1.contains("export MORTARMQ_SERVER="), "{}", cluster.1);
    let urls = [3, 103, 203].map(|offset| format!("http://127.0.0.1:{}", port + offset)).join(",");
    assert!(cluster.1.contains(&format!(" MORTARMQ_URL={urls}")), "{}", cluster.1);
    rows(&["topics", "create", "orders", "-p", "1"]);
    let mut notes = BufReader::new(cluster.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut next_pid = || notes.find_map(|line| line.strip_prefix("node0 has pid ")?.parse().ok()).unwrap();
    kill_process(Pid::from_raw(next_pid()).unwrap(), Signal::KILL).unwrap();
    rows(&["pub", "orders", "kept"]);
    assert_eq!(rows(&["topics", "set", "orders", "ttl_ms=1h"]), "ttl_ms\t3600000\n");
    next_pid();
    drop(cluster);
    let _cluster = start();
    assert_eq!(rows(&["sub", "orders", "--ack", "-g", "g", "-n", "1", "--raw"]), "kept\n");
}
