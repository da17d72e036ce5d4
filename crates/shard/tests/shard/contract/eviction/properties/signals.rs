//! Signals to jobs in every place: the backlog, the schedule, packed behind a hot key, leased, retrying and held.

use std::collections::BTreeSet;

use mortarmq_delivery::{Death, DropReason, JobState};
use mortarmq_shard::command::{Evict, SignalJob};
use mortarmq_shard::ledger::LedgerKind;
use mortarmq_shard::{Applied, ChangeTopic, Command, Defaults, Effect, Outcome, Setting, SettingsPatch, Times};
use mortarmq_types::{Partition, Seq};

use crate::contract::eviction::{History, QUEUE, TOPIC, create_group};
use crate::contract::families::{assert_movable, restart};

#[test]
fn p4_signaled_jobs_stay() {
    (0..8).for_each(play);
}

#[test]
#[ignore = "slow"]
fn p4_signaled_jobs_stay_in_many_histories() {
    (8..600).for_each(play);
}

fn play(seed: u64) {
    println!("seed {seed}");
    let mut history =
        History::with_settings(seed, Defaults { apply_version: 6, ..Defaults::BUILD }, SettingsPatch::default());
    history.run(&create_group("default"));
    if let Some(setting) = [None, Some(Setting::Fair), Some(Setting::KeepLatest)][(seed % 3) as usize] {
        history
            .run(&Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings: SettingsPatch::of(vec![(setting, 1)]) }));
    }

    let mut signaled = BTreeSet::new();
    for _ in 0..60 {
        for _ in 0..history.rng.below(4) {
            let rng = &mut history.rng;
            let key = *rng.pick(&[&b""[..], b"a", b"a", b"b"]);
            let times = Times { delay_ms: *rng.pick(&[0, 0, 0, 150, 900]), ttl_ms: *rng.pick(&[0, 1, 700]) };
            history.publish_one(key, 10, times);
        }
        signaled.extend(signal(&mut history));

        let ranges = (0..history.topic().partitions.len()).map(|it| history.range(Partition::from_index(it))).collect();
        let commands = [history.any_command(), history.any_command(), Command::Evict(Evict { topic: TOPIC, ranges })];
        for command in &commands[..history.rng.between(1, 3) as usize] {
            let has_size_limit = history.topic().settings.get(Setting::RetentionBytes) > 0;
            check_ends(&history.run(command), has_size_limit, &mut signaled);
        }

        // Any other end can also come with a publish, or with the passing of time.
        let state = history.shard.state();
        signaled.retain(|&(partition, seq)| {
            let is_settled =
                state.job(TOPIC, "default", partition, seq, history.now).unwrap().state == JobState::Settled;
            let has_begun = state.groups[&QUEUE].partitions[partition.index()].has_begun(seq);
            assert!(is_settled || has_begun, "P4: {partition}:{seq} has forgotten its signal");
            !is_settled
        });
        history.now = history.now.after_ms(*history.rng.pick(&[0, 1, 100, 400]));
        if history.rng.one_in(10) {
            history.shard = restart(&history.shard).unwrap();
        }
    }
    assert_movable(&history.shard);
}

/// Signals a recent job, and returns it if it is unsettled. The signal must change neither its state nor its due time.
fn signal(history: &mut History) -> Option<(Partition, Seq)> {
    history.apply(Default::default());
    let partition = history.any_partition();
    let seq =
        Seq::new(history.topic().partitions[partition.index()].last_seq.get().saturating_sub(history.rng.below(8)));
    let status = |history: &History| {
        history.shard.state().job(TOPIC, "default", partition, seq, history.now).ok().map(|it| (it.state, it.due))
    };

    let before = status(history)?;
    let signal = SignalJob { topic: TOPIC, group: "default".to_owned(), partition, seq, detail: "go\n1".into() };
    let is_stored = history.run(&Command::SignalJob(signal.into())).outcomes == [Outcome::Done];
    assert_eq!(status(history), Some(before), "{partition}:{seq}");
    (is_stored && !before.0.has_ended()).then_some((partition, seq))
}

fn check_ends(applied: &Applied, has_size_limit: bool, signaled: &mut BTreeSet<(Partition, Seq)>) {
    for effect in &applied.effects {
        let Effect::Ledger(ledger) = effect else { continue };
        let (partition, event) = (ledger.partition, &ledger.event);
        if ledger.topic != TOPIC || !event.kind.is_end() {
            continue;
        }

        let is_forbidden = matches!(
            event.kind,
            LedgerKind::Dropped(DropReason::Ttl | DropReason::Overflow | DropReason::Superseded)
                | LedgerKind::Dead(Death::Expired | Death::Overflow)
        ) || (event.kind == LedgerKind::Dropped(DropReason::Retention) && !has_size_limit);
        let ended = (partition, event.first_seq)..(partition, event.first_seq.plus(event.count.into()));
        let ended = Vec::from_iter(signaled.extract_if(ended, |_| true));
        assert!(!is_forbidden || ended.is_empty(), "P4: {ended:?} had a signal, but ended as {:?}", event.kind);
    }
}
