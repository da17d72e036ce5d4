//! AMQP scenarios: all producers and the consumers of the group `default` use AMQP.

use std::time::Duration;

use crate::failure::Outcome;
use crate::ground::{Disks, Ground, Links};
use crate::run::Run;
use crate::scenario::{Class, Scenario};

const AMQP: Scenario = Scenario { is_short: true, ..Scenario::plan(Class::Amqp, Ground::AMQP) };

pub(super) const ALL: &[Scenario] = &[
    Scenario {
        name: "amqp-kill-leader",
        what: "the leader is killed three times under AMQP clients",
        holds: "a publish that a channel resends is stored once, and a confirmed ack is final (P1, P3, P6)",
        steps: kill_leader,
        ..AMQP
    },
    Scenario {
        name: "amqp-crash-partition-power",
        what: "a follower is killed; then a follower and the leader are in turn partitioned from their peers but not \
            from their AMQP clients; then all nodes lose power",
        holds: "confirmed publishes and acks survive, and basic.nack means that nothing was stored (P1, P2, P6)",
        ground: Ground { disks: Disks::Lossy, links: Links::Spaces, ..Ground::AMQP },
        steps: crash_partition_power,
        ..AMQP
    },
];

fn kill_leader(run: &mut Run) -> Outcome {
    for _ in 0..3 {
        let (leader, _) = run.until_whole()?;
        run.serves_amqp()?;
        run.kill(leader)?;
        run.serves_amqp()?;
        run.back(leader)?;
    }
    Ok(())
}

fn crash_partition_power(run: &mut Run) -> Outcome {
    let follower = run.cast()?.followers[0];
    run.kill(follower)?;
    run.serves_amqp()?;
    run.back(follower)?;

    run.until_whole()?;
    let follower = run.cast()?.followers[1];
    run.isolate(follower)?;
    // Longer than the publish timeout and a session.
    run.lasts(Duration::from_secs(4))?;
    run.serves_amqp()?;
    run.heal()?;

    let (leader, _) = run.until_whole()?;
    run.serves_amqp()?;
    run.isolate(leader)?;
    run.until_other_leads(leader)?;
    run.serves_amqp()?;
    run.heal()?;

    run.lose_power_until_lost()?;
    run.serves_amqp()
}
