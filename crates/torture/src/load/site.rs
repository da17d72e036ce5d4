//! The settings of the scenarios' workload, and the state that its clients share.

use std::sync::Arc;
use std::time::Duration;

use mortarmq_client::{ClientOptions, ReconnectOptions};
use mortarmq_testbed::workload::amqp::AmqpWorkload;
use mortarmq_testbed::workload::http::HttpWorkload;
use mortarmq_testbed::workload::mix::{Child, Handling, Mix};
use mortarmq_testbed::workload::{History, Pace, Phase, Tally, Traffic, Workload};

use crate::cluster::admin::{TOKEN, TOKEN_NAME};
use crate::network::Addresses;

/// State shared by all clients.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) nodes: Arc<[Addresses]>,
    pub(crate) mix: Mix,
    pub(crate) http: HttpWorkload,
    pub(crate) amqp: AmqpWorkload,
    pub(crate) history: History,
    pub(crate) tally: Arc<Tally>,
}

impl Site {
    pub(crate) fn new(nodes: Vec<Addresses>, children: &'static [Child], history: History) -> Self {
        let options = history.attach(ClientOptions {
            servers: nodes.iter().map(|node| node.client.clone()).collect(),
            token: TOKEN.as_bytes().to_vec(),
            connect_timeout: Duration::from_secs(1),
            // Leaves a stalled node before a session expires. Longer than the nodes' `--publish-timeout-ms`.
            answer_timeout: Duration::from_secs(2),
            reconnect: ReconnectOptions { initial_ms: 20, max_ms: 200, give_up_after: None },
            ..ClientOptions::default()
        });
        let tally = Arc::new(Tally::default());
        let mut workload = Workload::new(TOPIC, options, tally.clone());
        workload.retries_rejected_clients = true;

        let urls = nodes.iter().map(|node| format!("http://{}", node.http)).collect();
        let http = HttpWorkload::new(workload.clone(), history.clone(), tally.clone(), urls, Duration::from_secs(3));
        let amqp = AmqpWorkload {
            workload: workload.clone(),
            history: history.clone(),
            tally: tally.clone(),
            nodes: nodes.iter().map(|node| node.amqp.clone()).collect(),
            user: TOKEN_NAME,
        };

        let mix = Mix {
            workload,
            children,
            traffic: Traffic { pace: Some(PACE), max_outstanding: 64, allows_rejections: true },
            // Makes the journal grow fast enough to cause checkpoints and roll-overs.
            max_filler_bytes: 2_000,
            billing_max_attempts: 6,
            // Outlasts a failover.
            billing_session_ms: 5_000,
            has_poison: false,
            handlings: HANDLINGS,
        };
        Self { nodes: nodes.into(), mix, http, amqp, history, tally }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.mix.workload.phase()
    }
}

pub(crate) const TOPIC: &str = "orders";
/// A few hundred publishes per second in total: enough for several per batch, and few enough for a busy machine.
const PACE: Pace = Pace::AtLeast(Duration::from_millis(12));
const HANDLINGS: &[(u64, Handling)] = &[
    (6, Handling::Nack),
    (3, Handling::Release),
    (1, Handling::DeadLetter),
    (6, Handling::Extend),
    (1, Handling::Expire),
    (1, Handling::Hold),
    (3, Handling::AckLateTwice),
    (10, Handling::Slow),
];
