//! The rolling upgrade from a release that has no HTTP queue API.

use crate::failure::Outcome;
use crate::ground::{Ground, Protocol};
use crate::run::{Cast, Run};
use crate::scenario::{Class, Scenario};

pub(super) const ALL: &[Scenario] = &[Scenario {
    name: "upgrade-rolling",
    what: "three nodes of `--old-binary` are replaced one by one under wire protocol load, and HTTP clients join",
    holds: "old and new nodes lead and follow each other; the queue routes return 503 until the last node is \
        upgraded, and then work",
    steps: rolling,
    ..Scenario::plan(Class::Upgrade, Ground { starts_old: true, ..Ground::PLAIN })
}];

fn rolling(run: &mut Run) -> Outcome {
    let Cast { leader: last, followers: [first, second] } = run.cast()?;
    run.upgrade(first)?;
    run.add_clients(Protocol::Http)?;
    // An old leader with a new follower, then the reverse.
    for leader in [last, first] {
        run.transfer_to(leader)?;
        run.goes_on()?;
        run.refuses_http(first)?;
    }
    run.upgrade(second)?;
    // The old node falls so far behind that it must install a checkpoint that a new node wrote.
    run.stop(last)?;
    run.bulk(super::kill::BULK_MESSAGES)?;
    run.back(last)?;
    for leader in [second, last] {
        run.transfer_to(leader)?;
        run.goes_on()?;
        run.refuses_http(first)?;
        run.refuses_http(second)?;
    }
    run.upgrade(last)?;
    run.serves_http()
}
