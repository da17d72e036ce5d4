//! Fan-out scenarios: children are attached under load, and their links go through crashes and full disks.

use std::time::Duration;

use mortarmq_admin_api::LinkBalance;

use crate::cluster::PATIENCE;
use crate::failure::{Outcome, ensure};
use crate::ground::Ground;
use crate::load::CHILDREN;
use crate::network::NODES;
use crate::run::Run;
use crate::scenario::{Class, Scenario};
use crate::wait::wait_for;

const FANOUT: Scenario = Scenario::plan(Class::Fanout, Ground { has_children: true, ..Ground::LOSSY });

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "fanout-kill-leader",
        what: "three children are attached under load, then the leader is killed 20 times",
        holds: "each child gets every later message once and in key order, and the delay child none early (P4, P8)",
        ground: Ground { has_children: true, ..Ground::PLAIN },
        steps: kill_leader,
        ..FANOUT
    },
    Scenario {
        name: "fanout-power",
        what: "three children are attached under load, then the leader is killed and all nodes lose power",
        holds: "recovery makes the lost copies again, and none twice (P1, P4)",
        is_short: true,
        steps: power,
        ..FANOUT
    },
    Scenario {
        name: "fanout-disk-full",
        what: "three children are attached under load, then all disks fill up, first nearly and then completely, and \
            space is freed later",
        holds: "links copy nothing while the disks are full, and then catch up (failure rule 8)",
        steps: disk_full,
        ..FANOUT
    },
];

fn kill_leader(run: &mut Run) -> Outcome {
    run.attach_children()?;
    for _ in 0..20 {
        let leader = run.cast()?.leader;
        run.kill(leader)?;
        run.goes_on()?;
        run.back(leader)?;
        run.goes_on()?;
    }
    Ok(())
}

fn power(run: &mut Run) -> Outcome {
    run.attach_children()?;
    let leader = run.cast()?.leader;
    run.kill(leader)?;
    run.back(leader)?;
    until_all_copy(run)?;
    run.lose_power_until_lost()
}

fn disk_full(run: &mut Run) -> Outcome {
    run.attach_children()?;
    until_all_copy(run)?;
    fill_disks(run, NEARLY_FULL_BYTES)?;
    run.goes_quiet()?;
    // Only the delay child is sure to have messages left when publishes stop.
    let is_overdue = |links: &[LinkBalance]| links.iter().any(|link| link.lag > 0 && link.due == link.lag);
    let paused = until_links(run, "a link holds back messages that are due", is_overdue)?;
    run.lasts(Duration::from_secs(3))?;
    let (_, later) = run.parts().0.counters()?;
    ensure(paused.iter().zip(&later.links).all(|(before, after)| before.copied == after.copied), || {
        format!("failure rule 8: links copied on a full disk: {paused:?}, then {:?}", later.links)
    })?;
    fill_disks(run, 0)?;
    run.lasts(Duration::from_secs(3))?;
    for node in 0..NODES {
        run.mend_disk(node, |disk| disk.make_room())?;
    }
    run.goes_on()
}

fn fill_disks(run: &mut Run, free_bytes: u64) -> Outcome {
    (0..NODES).try_for_each(|node| run.disk(node, "disk_full", |disk| disk.fill_up_to(free_bytes)))
}

fn until_all_copy(run: &mut Run) -> Outcome {
    let have_copied = |links: &[LinkBalance]| links.iter().filter(|link| link.copied > 0).count() == CHILDREN.len();
    until_links(run, "every link has made a copy", have_copied).map(drop)
}

/// Waits until the leader's link counters satisfy a condition, and returns them.
fn until_links(run: &mut Run, what: &str, holds: impl Fn(&[LinkBalance]) -> bool) -> Outcome<Vec<LinkBalance>> {
    wait_for(what, PATIENCE, || {
        run.check_alive()?;
        Ok(Some(run.parts().0.counters()?.1.links).filter(|links| holds(links)))
    })
}

/// So little that the nodes reject publishes. With the reserve it still fits another journal file, without which the
/// cluster would have no leader to report the counters.
const NEARLY_FULL_BYTES: u64 = 3 << 20;
