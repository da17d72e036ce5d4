//! The limits on schedules.

use std::sync::Arc;

use super::*;
use crate::command::{Editor, RecurringAction, RecurringCommand};
use crate::defaults::Defaults;
use crate::recurring::{Definition, RecurringError};

/// A shard with the topics 1 to 4, of which the last belongs to another app.
fn bench(apply_version: u32) -> Bench {
    let mut bench = Bench { shard: Shard::default(), time_ms: 1 };
    bench.run(&[Command::SetDefaults(Defaults { apply_version, ..Defaults::BUILD }.into())]);
    for name in ["staging.a", "staging.b", "staging.c", "shop.a"] {
        bench.run(&[Command::CreateTopic(CreateTopic { name: name.to_owned(), settings: SettingsPatch::default() })]);
    }
    bench
}

/// Sets schedules whose messages have one size, and returns the first refusal.
fn set(bench: &mut Bench, topic: u64, names: impl IntoIterator<Item: ToString>, bytes: usize) -> Option<Refusal> {
    let definition = Arc::new(Definition { value: vec![b'1'; bytes].into(), ..Definition::default() });
    let action = RecurringAction::Set { editor: Editor::default(), definition, schema_version: 0, first_at: 9.into() };
    let command =
        |name| Command::Recurring(RecurringCommand { topic: topic.into(), name, action: action.clone() }.into());

    let commands: Vec<_> = names.into_iter().map(|name| command(name.to_string())).collect();
    let outcomes = commands.chunks((8 << 20) / (bytes + 256)).flat_map(|chunk| bench.run(chunk).outcomes);
    outcomes.filter_map(|outcome| if let Outcome::Refused(refusal) = outcome { Some(refusal) } else { None }).next()
}

fn full(scope: &'static str, limit: usize, what: &'static str) -> Option<Refusal> {
    Some(RecurringError::Full { scope, limit, what }.into())
}

#[test]
#[ignore = "slow"]
fn topic_holds_100_000_and_its_tasks_own() {
    let bench = &mut bench(6);
    assert_eq!(set(bench, 1, 0..100_000, 1), None);
    assert_eq!(set(bench, 1, ["another"], 1), full("topic", 100_000, "schedules"));
    assert_eq!(set(bench, 1, ["7", "task"], 2), None);
}

#[test]
#[ignore = "slow"]
fn app_uses_up_only_its_own_room() {
    let (bench, what) = (&mut bench(6), "bytes of schedules' messages");
    assert_eq!(set(bench, 1, 0..1024, 65_536).or(set(bench, 2, 0..1024, 65_536)), None);
    assert_eq!(set(bench, 2, ["another"], 1), full("topic", 64 << 20, what));
    assert_eq!(set(bench, 3, ["another"], 1), full("app", 128 << 20, what));
    assert_eq!(set(bench, 3, ["task"], 1).or(set(bench, 4, ["another"], 1)), None);

    bench.run(&[Command::DeleteTopic { name: "staging.a".to_owned() }]);
    assert_eq!(set(bench, 3, ["another"], 1), None);
}

#[test]
fn apply_version_5_keeps_its_limit_and_names() {
    let bench = &mut bench(5);
    assert_matches!(set(bench, 1, ["ann@example.com"], 1), Some(Refusal::Name(_)));
    assert_eq!(set(bench, 1, 0..1000, 1), None);
    assert_eq!(set(bench, 1, ["task"], 1), Some(Refusal::CatalogQuota { what: "schedules per topic", limit: 1000 }));
}
