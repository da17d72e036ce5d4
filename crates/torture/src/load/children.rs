//! The children of the workload's topic: attaches them, and checks the counters of their links.

use mortarmq_admin_api::BalanceView;
use mortarmq_client::Recording;
use mortarmq_history::{Operate, OperateKind, Record};
use mortarmq_testbed::workload::mix::{CHILD_GROUP, Child, PARTITIONS};

use super::site::{Site, TOPIC};
use crate::cluster::{Cluster, PATIENCE};
use crate::failure::{Outcome, ensure};
use crate::wait::wait_for;

/// Attaches the child, retrying until the leader shows the link, and records that as one operation.
pub(super) fn attach(child: &Child, site: &Site, cluster: &mut Cluster) -> Outcome {
    let call = Recording::now_ns();
    wait_for(&format!("{} is attached", child.name), PATIENCE, || {
        let admin = &site.nodes[cluster.leader()?].admin;
        let is_attached = cluster.operator().attach(admin, TOPIC, child.name, child.delay_ms)
            || cluster.operator().topic(admin, child.name).is_some_and(|topic| topic.parent.is_some());
        Ok(is_attached.then_some(()))
    })?;
    site.history.record(&Record::Operate(Operate {
        client: None,
        kind: OperateKind::Attach { delay_ms: child.delay_ms },
        path: format!("{}/{CHILD_GROUP}", child.name).into(),
        msg: None,
        call,
        ret: Some(Recording::now_ns()),
        outcome: mortarmq_history::Outcome::Ok,
        commit: None,
        epoch: None,
        action: None,
    }));
    Ok(())
}

/// Checks that every link balances and has dropped nothing, and that each child's group has exactly the copies that
/// its link counts. The history has no link counters, so the checker cannot do this.
pub(crate) fn check_links(counters: &BalanceView) -> Outcome {
    for link in &counters.links {
        let is_sound = link.attached && link.difference() == 0 && link.dropped == 0 && link.due <= link.lag;
        ensure(is_sound, || format!("P9: at commit {}: {link:?}", counters.commit_index))?;
    }
    for path in counters.paths.iter().filter(|path| CHILDREN.iter().any(|child| child.name == path.topic)) {
        let copied = counters.links.iter().find(|link| link.child == path.topic).map_or(0, |link| link.copied);
        ensure(path.produced == copied, || {
            format!("P9: at commit {}, the link counts {copied} copies into {path:?}", counters.commit_index)
        })?;
    }
    Ok(())
}

/// A child with the parent's partition count, one with another count, and a delay child.
pub(crate) const CHILDREN: &[Child] = &[
    Child { name: "orders-same", partitions: PARTITIONS, delay_ms: 0 },
    Child { name: "orders-other", partitions: 7, delay_ms: 0 },
    Child { name: "orders-later", partitions: PARTITIONS, delay_ms: DELAY_MS },
];
/// Longer than a failover, and than a node takes to notice a full disk, so that messages wait across both.
const DELAY_MS: u64 = 2_500;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::check_links;

    #[test]
    fn p9_a_link_balances_and_counts_the_copies_that_its_child_has() {
        let checked = |produced: u64, [enqueued, copied, dropped, lag]: [u64; 4]| {
            let path = json!({"topic": "orders-same", "group": "billing", "produced": produced, "delivered": 0,
                "dropped": 0, "dlq": 0, "depth": produced});
            let link = json!({"parent": "orders", "child": "orders-same", "attached": true, "enqueued": enqueued,
                "copied": copied, "dropped": dropped, "lag": lag, "due": 0});
            let view = json!({"commit_index": 9, "epoch": 1, "paths": [path], "links": [link], "without_group": []});
            check_links(&serde_json::from_value(view).expect("a balance")).is_ok()
        };
        assert!(checked(3, [5, 3, 0, 2]));
        assert!(!checked(3, [5, 3, 0, 1]), "one message is not counted");
        assert!(!checked(3, [5, 3, 1, 1]), "one was dropped");
        assert!(!checked(4, [5, 3, 0, 2]), "the child has one more");
    }
}
