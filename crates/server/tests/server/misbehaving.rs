//! Load tests with many connections: idle ones, busy ones, and up to ten thousand that send garbage, slow or partial frames.
//!
//! By default 400 misbehaving clients connect and only counts are checked. The full run also checks a normal client's latency:
//! `MORTARMQ_STRANGERS=10000 cargo test --profile full --test server misbehaving:: -- --include-ignored --nocapture`
//! It opens 500 connections per second (`MORTARMQ_STRANGERS_PER_S`), because unthrottled clients on the same machine would
//! saturate its CPUs regardless of what the node does.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use mortarmq_server::Server;
use mortarmq_wire::Op;
use mortarmq_wire::ops::Ping;

use crate::support::{Client, config, connect_frame, publish_frame, start};

const IDLE: usize = 1000;
const BUSY: usize = 100;
const PUBLISHES: u64 = 30;

#[test]
#[ignore = "slow, and needs Linux"]
fn busy_and_idle_connections_are_all_served() {
    if passed_in_own_process() {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    let node = start(dir.path());
    let address = node.addresses().client;
    let mut first = Client::connect(address);
    let topic = first.declare("orders", "{\"partitions\":1}");
    let before = resident_bytes();
    let mut idle: Vec<Client> = (0..IDLE).map(|_| Client::connect(address)).collect();
    let grown = resident_bytes().saturating_sub(before) / IDLE as u64;
    println!("{grown} bytes for an idle connection, its client's end included");
    assert!(grown < IDLE_BYTES_MAX, "rule 9: {grown} bytes for an idle connection");
    let mut busy: Vec<Client> = (0..BUSY).map(|_| Client::connect(address)).collect();
    for client in &mut busy {
        assert_eq!(client.declare("orders", ""), topic);
        client.send(|out| (0..PUBLISHES).for_each(|_| publish_frame(out, topic, 0, 0, b"", b"busy")));
    }
    let mut seqs: Vec<u64> = Vec::new();
    for client in &mut busy {
        seqs.extend((0..PUBLISHES).map(|_| client.published().seq.get()));
    }
    seqs.sort_unstable();
    assert_eq!(seqs, (1..=BUSY as u64 * PUBLISHES).collect::<Vec<_>>());
    for client in &mut idle {
        client.send(|out| Ping.encode(out));
    }
    for client in &mut idle {
        assert_eq!(client.ok().0, Op::Ping);
    }
    node.stop();
}

/// Counts how the misbehaving connections ended.
#[derive(Default)]
struct Tally {
    /// The node sent an ERR.
    rejected: AtomicUsize,
    /// The node closed the connection silently.
    closed: AtomicUsize,
    /// The peer went silent or did not wait for a response.
    left: AtomicUsize,
}

#[test]
#[ignore = "slow, and needs Linux"]
fn rule_9_misbehaving_peers_do_not_block_clients() {
    if passed_in_own_process() {
        return;
    }
    // Misbehaving peers must not noticeably slow other clients or leak memory. A client publishes one message at a time, first
    // alone and then while such peers connect. Each message must be stored once and in order.
    let wanted = number_of("MORTARMQ_STRANGERS");
    let strangers = wanted.unwrap_or(400);
    let per_s = wanted.map(|_| number_of("MORTARMQ_STRANGERS_PER_S").unwrap_or(500));
    let dir = tempfile::tempdir().expect("a folder");
    let node = Server::start(config(dir.path(), &[("receive-budget-bytes", "32MiB")])).expect("the node starts");
    let address = node.addresses().client;
    let mut client = Client::connect(address);
    let topic = client.declare("orders", "{\"partitions\":1}");
    let mut quiet = publish_for(&mut client, topic, |done| done < 500);
    let before = resident_bytes();
    let begun = Instant::now();
    let (is_over, tally, next) = (AtomicBool::new(false), Tally::default(), AtomicUsize::new(0));
    let mut noisy = std::thread::scope(|scope| {
        let senders: Vec<_> = (0..SENDERS)
            .map(|_| {
                scope.spawn(|| {
                    let mut held = Vec::new();
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= strangers {
                            break;
                        }
                        if let Some(per_s) = per_s {
                            let due = begun + Duration::from_secs_f64(number as f64 / per_s as f64);
                            std::thread::sleep(due.saturating_duration_since(Instant::now()));
                        }
                        held.extend(misbehave(address, number as u64, &tally));
                        if held.len() >= HELD_MAX {
                            held.drain(..HELD_MAX / 2);
                        }
                    }
                })
            })
            .collect();
        let client = &mut client;
        let publisher = scope.spawn(|| publish_for(client, topic, |_| !is_over.load(Ordering::Relaxed)));
        for sender in senders {
            sender.join().expect("a sender");
        }
        is_over.store(true, Ordering::Relaxed);
        publisher.join().expect("the client")
    });
    let count = |found: &AtomicUsize| found.load(Ordering::Relaxed);
    let (rejected, closed, left) = (count(&tally.rejected), count(&tally.closed), count(&tally.left));
    assert_eq!(rejected + closed + left, strangers);
    assert!(rejected > strangers / 4 && left > 0, "{rejected} {closed} {left}: most are told what is wrong");
    assert_eq!(client.publish(topic, b"last").seq.get(), (quiet.len() + noisy.len()) as u64 + 1);
    let grown = resident_bytes().saturating_sub(before);
    let (p99_quiet, p99_noisy) = (p99(&mut quiet), p99(&mut noisy));
    println!(
        "{strangers} strangers: {rejected} answered, {closed} closed, {left} left; p99 of {} publishes {p99_noisy:?}, of {} \
         in the quiet {p99_quiet:?}; {grown} bytes more in memory",
        noisy.len(),
        quiet.len()
    );
    assert!(grown < GROWN_BYTES_MAX, "rule 9: {grown} bytes more");
    if wanted.is_some() {
        assert!(p99_noisy < 2 * p99_quiet, "{p99_noisy:?} is not below twice {p99_quiet:?}");
    }
    node.stop();
}

fn number_of(variable: &str) -> Option<usize> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// Publishes one message at a time while `continues` returns true. Returns the latencies.
fn publish_for(client: &mut Client, topic: u16, continues: impl Fn(usize) -> bool) -> Vec<Duration> {
    let mut took = Vec::new();
    while continues(took.len()) {
        let begun = Instant::now();
        client.publish(topic, b"a message of a client that is no stranger");
        took.push(begun.elapsed());
    }
    took
}

/// Runs one misbehaving peer. Returns its connection if it stays open and idle.
fn misbehave(address: SocketAddr, number: u64, tally: &Tally) -> Option<TcpStream> {
    let mut rng = mortarmq_util::Rng::new(number);
    let mut draw = |end: u64| rng.below(end);
    let Ok(mut stream) = TcpStream::connect(address) else {
        tally.left.fetch_add(1, Ordering::Relaxed);
        return None;
    };
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a time-out");
    let (out, is_answered) = bad_input(number, &mut draw);
    // A byte at a time, or all at once.
    let piece_bytes = if draw(4) == 0 { 1 + draw(20) as usize } else { out.len().max(1) };
    for piece in out.chunks(piece_bytes) {
        if stream.write_all(piece).is_err() {
            break;
        }
    }
    if !is_answered {
        tally.left.fetch_add(1, Ordering::Relaxed);
        return (draw(3) > 0).then_some(stream);
    }
    if number.is_multiple_of(16) {
        // Some peers do not wait for a response.
        tally.left.fetch_add(1, Ordering::Relaxed);
        return None;
    }
    let mut response = Vec::new();
    // A reset also counts as a close, because the peer's bytes may have been in flight.
    let _ = stream.read_to_end(&mut response);
    let ended = if response.is_empty() { &tally.closed } else { &tally.rejected };
    ended.fetch_add(1, Ordering::Relaxed);
    None
}

/// Generates a misbehaving peer's bytes, and whether the node responds to them immediately.
fn bad_input(number: u64, draw: &mut impl FnMut(u64) -> u64) -> (BytesMut, bool) {
    let mut out = BytesMut::new();
    let is_answered = match number % 8 {
        // Garbage, which soon has an invalid length or op.
        0 => {
            out.put_u32(u32::MAX - draw(1000) as u32);
            (0..draw(2000)).for_each(|_| out.put_u8(draw(256) as u8));
            true
        }
        // An HTTP request, or the start of a TLS handshake.
        1 => {
            out.put_slice(b"GET / HTTP/1.1\r\nhost: broker\r\n\r\n");
            true
        }
        2 => {
            out.put_slice(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03");
            true
        }
        // A valid CONNECT, then an op with a garbage payload.
        3 => {
            connect_frame(&mut out);
            out.put_u32(5);
            out.put_slice(&[3, draw(256) as u8, 1, 2, 3]);
            true
        }
        // The start of a maximum-size frame; half a CONNECT; a CONNECT and half a publish; nothing.
        4 => {
            out.put_slice(&[1, 0, 0, 0]);
            false
        }
        5 => {
            out.put_slice(&[0, 0, 0, 40, 1, 1, 0]);
            false
        }
        6 => {
            connect_frame(&mut out);
            out.put_slice(&[0, 1, 0, 0, 3, 0, 1]);
            false
        }
        _ => false,
    };
    (out, is_answered)
}

fn p99(took: &mut [Duration]) -> Duration {
    took.sort_unstable();
    took[(took.len() * 99 / 100).min(took.len() - 1)]
}

/// Runs the calling test again in a child process, so that other tests do not count toward its memory. Returns `false` in the child.
fn passed_in_own_process() -> bool {
    const CHILD: &str = "MORTARMQ_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the harness names each thread after its test");
    let mut command = std::process::Command::new(std::env::current_exe().expect("the test binary"));
    let output = command
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(CHILD, "1")
        .output()
        .expect("the child starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    print!("{stdout}");
    assert!(stdout.contains("test result: ok. 1 passed"), "{stderr}");
    true
}

/// Resident bytes of this process, which includes the node and the test's clients.
fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").expect("proc(5)");
    let pages: u64 = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).expect("resident pages");
    pages * 4096
}

const SENDERS: usize = 8;
/// The most connections that each sender keeps open at a time.
const HELD_MAX: usize = 32;
const IDLE_BYTES_MAX: u64 = 64 << 10;
/// Far more than the node retains, because allocators hold on to freed memory.
const GROWN_BYTES_MAX: u64 = 192 << 20;
