//! Admin operations during a soak: scraping the counters, redriving dead letters, and purging one consumer group once.

use std::borrow::Cow;
use std::time::Duration;

use mortarmq_admin_api::{BalanceView, Committed};
use mortarmq_client::Recording;
use mortarmq_history::{Operate, OperateKind, Outcome, Record};
use mortarmq_testbed::workload::mix::{AUDIT, BILLING};
use mortarmq_testbed::workload::{Clients, Phase};
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::Soak;
use crate::admin::{Admin, Route};
use crate::commands::balance;
use crate::errors::Failure;

impl Soak {
    /// Writes the `run` record, with the group settings that the broker reports.
    pub(super) fn record_run(&self) -> Result<(), Failure> {
        let admin = Admin::new(&self.admin)?;
        let paths = self.mix.describe_groups(|topic, group| {
            admin.get_of_topic(topic, Route { path: &["v1", "topics", topic, "groups", group], query: &[] })
        })?;
        self.history.record_run(&self.mix.workload.topic, paths);
        Ok(())
    }

    /// Fetches the broker's counters for the soak's groups.
    pub(super) fn balance(&self, admin: &Admin) -> Result<BalanceView, Failure> {
        let mut balance = balance::fetch(admin, None)?;
        balance.paths.retain(|path| path.topic == *self.mix.workload.topic || path.topic == self.mix.dlq());
        balance.without_group.clear();
        Ok(balance)
    }

    /// Records the counters periodically until the soak ends, including across node restarts.
    pub(super) fn start_scrapes(&self, clients: &mut Clients) -> Result<(), Failure> {
        let soak = self.clone();
        let admin = Admin::new(&self.admin)?;
        clients.consumers.spawn_blocking(move || {
            while soak.mix.workload.phase() < Phase::End {
                let call_ns = Recording::now_ns();
                if let Ok(balance) = soak.balance(&admin) {
                    soak.history.record_scrape(&balance, None, call_ns);
                }
                std::thread::sleep(SCRAPE_EVERY);
            }
            Ok(())
        });
        Ok(())
    }

    /// Redrives dead letters periodically, and purges one group halfway through.
    pub(super) async fn redrive_and_purge(self, limit: Duration) {
        let steps = (limit.as_millis() / REDRIVE_EVERY.as_millis()).max(2);
        for step in 1..=steps {
            tokio::time::sleep(limit / u32::try_from(steps + 1).unwrap_or(u32::MAX)).await;
            let is_middle = step == steps / 2 + 1;
            let soak = self.clone();
            let done = tokio::task::spawn_blocking(move || {
                if is_middle {
                    soak.operate(OperateKind::Purge, &[AUDIT], "purge", &json!({"group": AUDIT}));
                }
                soak.redrive();
            });
            // A panic has already been printed; continue with the next step.
            let _ = done.await;
        }
    }

    /// Redrives one dead letter per request. A bulk redrive reports the commit index of its last message, and the first
    /// could be redelivered before that index.
    fn redrive(&self) {
        let body = json!({"action": "redrive", "limit": 1});
        for _ in 0..REDRIVES {
            self.operate(OperateKind::Redrive, &[BILLING, AUDIT], "dlq", &body);
        }
    }

    fn operate(&self, kind: OperateKind, groups: &[&str], route: &str, body: &Value) {
        let topic = &self.mix.workload.topic;
        let call = Recording::now_ns();
        let route = Route { path: &["v1", "topics", topic, route], query: &[] };
        let answer =
            Admin::new(&self.admin).and_then(|admin| admin.post_of_topic::<Committed<IgnoredAny>>(topic, route, body));
        let ret = Recording::now_ns();

        // Any failure is an unknown outcome: even a rejection may follow an earlier attempt that took effect.
        let outcome = if answer.is_ok() { Outcome::Ok } else { Outcome::Unknown };
        for group in groups {
            self.history.record(&Record::Operate(Operate {
                client: Some(Cow::Borrowed("operator")),
                kind,
                path: self.mix.workload.path(group).into(),
                msg: None,
                call,
                ret: answer.is_ok().then_some(ret),
                outcome,
                commit: answer.as_ref().ok().map(|answer| answer.commit_index),
                epoch: answer.as_ref().ok().map(|answer| answer.epoch),
                action: None,
            }));
        }
    }
}

pub(super) const SCRAPE_EVERY: Duration = Duration::from_millis(100);
const REDRIVE_EVERY: Duration = Duration::from_millis(700);
const REDRIVES: u32 = 10;
