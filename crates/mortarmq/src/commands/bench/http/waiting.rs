//! Consumers that long-poll empty topics.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use super::connection::{Connection, get};
use crate::commands::bench::target::Target;
use crate::errors::Failure;

/// Waiting consumers and their topics. Each consumer has its own connection.
pub(super) struct Waiters<'a> {
    target: &'a Target,
    address: &'a str,
    topics: Vec<String>,
    count: usize,
    /// A task ends only if its consumer fails.
    tasks: JoinSet<Result<(), Failure>>,
}

impl<'a> Waiters<'a> {
    /// Creates the topics and consumer groups for `count` consumers. Topic names start with `prefix`.
    pub(super) async fn prepare(
        target: &'a Target,
        address: &'a str,
        prefix: &str,
        count: u16,
    ) -> Result<Self, Failure> {
        let count = usize::from(count);
        let topics: Vec<_> = (0..count.div_ceil(PER_TOPIC)).map(|number| format!("{prefix}-empty-{number}")).collect();
        for topic in &topics {
            target.make_topic(topic).await?;
            Connection::open(address).await?.call(&get(&format!("{topic}/consume"))).await?;
        }
        Ok(Self { target, address, topics, count, tasks: JoinSet::new() })
    }

    /// Starts the consumers, and gives the broker time to read their requests.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        if self.count == 0 {
            return Ok(());
        }
        // The usual soft limit is 1024. If it cannot be raised, a connection below reports the failure.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        for topic in self.topics.iter().cycle().take(self.count) {
            let request = get(&format!("{topic}/consume?wait=10s"));
            let mut connection = Connection::open(self.address).await?;
            connection.send(&request).await?;
            self.tasks.spawn(async move {
                loop {
                    connection.receive().await?;
                    connection.send(&request).await?;
                }
            });
        }
        tokio::time::sleep(SETTLE).await;
        Ok(())
    }

    /// Disconnects the consumers and deletes their topics. Fails if any consumer stopped waiting.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        if let Some(ended) = self.tasks.try_join_next() {
            ended.expect("a waiting consumer panicked")?;
        }
        self.tasks.shutdown().await;
        for topic in &self.topics {
            self.target.connect().await?.delete_topic(topic).await?;
        }
        Ok(())
    }
}

const PER_TOPIC: usize = 100;
/// Much longer than the broker needs to read the last requests.
const SETTLE: Duration = Duration::from_millis(500);
