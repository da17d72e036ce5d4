//! Cancels race with workers while the leader is killed.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde_json::json;

use crate::http::LONG;
use crate::http::client::{Api, Response, column};
use crate::support::{Cluster, wait_for};

/// What the clients were told. Jobs are named by their payload.
#[derive(Default)]
struct Run {
    apis: Vec<Api>,
    published: AtomicU64,
    /// A commit index by which each job was canceled.
    canceled: Mutex<BTreeMap<u64, u64>>,
    /// The commit index of each job's latest delivery.
    delivered: Mutex<BTreeMap<u64, u64>>,
    too_late: AtomicU64,
    repeated: AtomicU64,
    is_over: AtomicBool,
}

impl Run {
    /// Repeats a request through the nodes until one gives a definite response. Also returns whether an earlier attempt may have
    /// taken effect.
    fn send(&self, mut node: usize, method: &str, route: &str, body: &str) -> (Response, bool) {
        let mut is_repeat = false;
        wait_for(LONG, || {
            node += 1;
            match self.apis[node % 3].try_send(method, &format!("/v1/topics/mail/{route}"), body.as_bytes()) {
                Ok(response) if response.status < 500 => return Some((response, is_repeat)),
                Ok(response) if response.status == 503 => {}
                Ok(_) | Err(_) => is_repeat = true,
            }
            None
        })
    }

    /// Publishes a job, and then cancels it, reschedules it, does both or leaves it alone.
    fn submit(&self, node: usize) {
        let job = self.published.fetch_add(1, Ordering::Relaxed);
        // The short delays race with the cancel. The long one lets some cancels win on a slow machine too.
        let delay_ms = [0, 100, 3000][job as usize % 3];
        let message = json!({"payload": job, "idempotency_key": job.to_string(), "delay_ms": delay_ms});
        let batch = json!({"messages": [message]}).to_string();
        let stored = &self.send(node, "POST", "produce/batch", &batch).0.expect(202).json()["messages"][0];
        let route = format!("jobs/{}/{}", stored["partition"], stored["offset"]);

        if job % 4 >= 2 {
            self.send(node, "POST", &format!("{route}/reschedule?delay_ms={}", delay_ms + 50), "")
                .0
                .expect_any(&[200, 409]);
        }
        if job % 2 == 1 {
            return;
        }

        let (response, is_repeat) = self.send(node, "POST", &format!("{route}/cancel"), "");
        self.repeated.fetch_add(is_repeat.into(), Ordering::Relaxed);
        let state = response.json()["state"].clone();
        match (response.status, state.as_str(), is_repeat) {
            (200, Some("canceled"), _) | (409, Some("canceled"), true) => {
                let read = || self.send(node + 1, "GET", &route, "").0.json();
                let status = wait_for(LONG, || Some(read()).filter(|status| status["stale"] != true));
                assert_eq!(status["state"], "canceled", "{status}");

                let canceled_at = response.json()["commit_index"].as_u64().or(status["commit_index"].as_u64());
                self.canceled.lock().unwrap().insert(job, canceled_at.unwrap());
            }
            (409, Some("leased" | "acked"), _) => _ = self.too_late.fetch_add(1, Ordering::Relaxed),
            _ => panic!("{response}"),
        }
    }

    /// Runs the jobs of one consume.
    fn work(&self, node: usize) {
        let response = self.send(node, "GET", "consume?max=10&wait=100ms&lease_ms=3000", "").0.expect_any(&[200, 204]);
        if response.status == 204 {
            return;
        }

        let messages = &response.json()["messages"];
        for message in messages.as_array().unwrap() {
            let leased_at = message["commit_index"].as_u64().unwrap();
            let mut delivered = self.delivered.lock().unwrap();
            let latest = delivered.entry(message["payload"].as_u64().unwrap()).or_default();
            *latest = leased_at.max(*latest);
        }

        let acks = json!({"receipt_handles": column(messages, "receipt_handle")}).to_string();
        self.send(node, "POST", "ack", &acks).0.expect(200);
    }

    fn repeat(&self, step: fn(&Self, usize), node: usize) {
        while !self.is_over.load(Ordering::Relaxed) {
            step(self, node);
        }
    }
}

#[test]
#[ignore = "slow"]
fn cancels_survive_leader_kills() {
    let kills = std::env::var("MORTARMQ_KILL_ROUNDS").map_or(2, |text| text.parse::<u32>().expect("a number"));
    let mut cluster = Cluster::serving(3, &[]);
    cluster.apis[0].create("mail", json!({"partitions": 2, "max_attempts": 0}));
    let run = &Run { apis: cluster.apis.clone(), ..Run::default() };

    std::thread::scope(|scope| {
        for node in 0..3 {
            scope.spawn(move || run.repeat(Run::submit, node));
            scope.spawn(move || run.repeat(Run::work, node));
        }

        // The clients must stop even if this fails.
        let killed = scope.spawn(|| kill_leaders(&mut cluster, run, kills)).join();
        run.is_over.store(true, Ordering::Relaxed);
        killed.expect("the cluster recovers from every kill");
    });

    let balance = wait_for(LONG, || {
        run.work(0);
        cluster.balance()?.paths.into_iter().find(|path| path.depth == 0)
    });

    let published = run.published.load(Ordering::Relaxed);
    let canceled = run.canceled.lock().unwrap();
    let delivered = run.delivered.lock().unwrap();
    for job in 0..published {
        match canceled.get(&job) {
            Some(canceled_at) => assert!(delivered.get(&job) < Some(canceled_at), "job {job} ran after its cancel"),
            None => assert!(delivered.contains_key(&job), "job {job} never ran"),
        }
    }

    let count = canceled.len() as u64;
    assert_eq!((balance.produced, balance.dropped, balance.delivered), (published, count, published - count));
    println!(
        "{kills} kills, {published} jobs: {count} canceled, {} ran; {:?} cancels were too late, {:?} were repeated",
        balance.delivered, run.too_late, run.repeated
    );
}

fn kill_leaders(cluster: &mut Cluster, run: &Run, kills: u32) {
    let wait_for_cancels = || {
        let before = run.canceled.lock().unwrap().len();
        wait_for(LONG, || (run.canceled.lock().unwrap().len() >= before + 20).then_some(()));
    };

    for _ in 0..kills {
        wait_for_cancels();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();

        wait_for_cancels();
        cluster.serve(&[leader]);
    }
}
