//! Checks that scenario names are unique and that `run --short` covers every fault class, the HTTP API and AMQP.

use mortarmq_torture::{Class, Disks, Links, Protocol, scenarios};

#[test]
fn names_are_unique_and_each_class_has_one_scenario_in_the_short_run() {
    let all = scenarios::all();
    let mut names: Vec<&str> = all.iter().map(|scenario| scenario.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), all.len());
    let classes = [
        Class::Kill,
        Class::Pause,
        Class::Power,
        Class::Disk,
        Class::Network,
        Class::Link,
        Class::Rot,
        Class::Clock,
        Class::Fanout,
    ];
    for class in classes {
        let short: Vec<_> = all.iter().filter(|scenario| scenario.class == class && scenario.is_short).collect();
        assert!(matches!(&*short, [one] if one.known.is_none()), "{class:?} has {} `--short` scenarios", short.len());
    }
}

#[test]
fn short_run_has_amqp() {
    assert!(scenarios::all().iter().any(|one| one.is_short && one.ground.protocol == Protocol::Amqp));
}

#[test]
fn the_short_run_has_http_load_with_a_partition_and_a_power_loss_and_needs_no_old_binary() {
    let short: Vec<_> = scenarios::all().iter().filter(|one| one.is_short).map(|one| one.ground).collect();
    assert!(short.iter().any(|ground| {
        (ground.protocol, ground.links, ground.disks) == (Protocol::Http, Links::Spaces, Disks::Lossy)
    }));
    assert!(short.iter().all(|ground| !ground.starts_old));
}
