//! Runs scenarios sequentially and reports their results.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mortarmq_util::Rng;

use crate::Counts;
use crate::cluster::Cluster;
use crate::conclude::{conclude, judge};
use crate::failure::{Failure, Outcome, machine};
use crate::ground::Ground;
use crate::load::Load;
use crate::run::Run;
use crate::scenario::Scenario;
use crate::table::{Ended, Verdict};

/// Options for running scenarios.
#[derive(Clone, Debug)]
pub struct Options {
    /// Path of the broker binary.
    pub binary: PathBuf,
    /// Path of the older broker binary from which upgrade scenarios start.
    pub old_binary: Option<PathBuf>,
    /// Seed for the random choices of all runs.
    pub seed: u64,
    /// Directory in which to keep the files of every run. If `None`, only failed runs are kept, in a temporary directory.
    pub keep: Option<PathBuf>,
}

/// The name, environment and round of a run.
#[derive(Clone, Copy)]
pub(crate) struct Workspace {
    pub(crate) name: &'static str,
    pub(crate) ground: Ground,
    pub(crate) round: u32,
}

/// The steps to run on a cluster under load.
pub(crate) struct Play<'a> {
    pub(crate) place: Workspace,
    /// The fault steps. Afterward the cluster is healed, drained and checked.
    pub(crate) steps: &'a mut dyn FnMut(&mut Run) -> Outcome,
}

/// Runs a scenario once.
///
/// # Errors
/// Only if the run is interrupted; any other failure becomes the verdict.
pub fn run(scenario: &Scenario, round: u32, options: &Options) -> Result<Ended, Failure> {
    let Scenario { name, ground, known, .. } = *scenario;
    let mut steps = scenario.steps;
    play(Play { place: Workspace { name, ground, round }, steps: &mut steps }, known, options)
}

/// Runs the steps and checks the recorded history.
///
/// # Errors
/// As [`run`].
pub(crate) fn play(play: Play<'_>, known: Option<&'static str>, options: &Options) -> Result<Ended, Failure> {
    let begun = Instant::now();
    let place = play.place;
    let mut ended = Ended {
        name: place.name,
        faults: 0,
        counts: Counts::default(),
        silence: Duration::ZERO,
        took: Duration::ZERO,
        verdict: Verdict::Ok,
    };
    let verdict = judged(place, options, |folder| in_cluster(play, options, folder, &mut ended))?;
    ended.took = begun.elapsed();
    ended.verdict = match (verdict, known) {
        (Verdict::Failed(why), Some(known)) => Verdict::KnownFailure(known, why),
        (verdict, _) => verdict,
    };
    Ok(ended)
}

/// Runs `work` in its own directory and converts the outcome to a verdict.
///
/// # Errors
/// As [`run`].
pub(crate) fn judged(
    place: Workspace,
    options: &Options,
    work: impl FnOnce(&Path) -> Outcome,
) -> Result<Verdict, Failure> {
    if let Some(missing) = place.ground.missing() {
        return Ok(Verdict::Skipped(missing));
    }
    if place.ground.starts_old && options.old_binary.is_none() {
        return Ok(Verdict::Skipped("needs --old-binary".to_owned()));
    }
    match in_folder(place, options, work) {
        Ok(()) => Ok(Verdict::Ok),
        Err(Failure::Stopped) => Err(Failure::Stopped),
        Err(failure) => Ok(Verdict::Failed(failure.to_string())),
    }
}

/// Runs `work` in a new directory, which is kept if the run fails or `--keep` was given.
fn in_folder(place: Workspace, options: &Options, work: impl FnOnce(&Path) -> Outcome) -> Outcome {
    if let Some(keep) = &options.keep {
        let folder = keep.join(format!("{}-{}", place.name, place.round));
        std::fs::create_dir_all(&folder).map_err(machine("cannot create the run directory"))?;
        return work(&folder);
    }
    let prefix = format!("mortarmq-torture-{}-", place.name);
    let folder =
        tempfile::Builder::new().prefix(&prefix).tempdir().map_err(machine("cannot create a temporary directory"))?;
    let outcome = work(folder.path());
    match outcome {
        Ok(()) | Err(Failure::Stopped) => outcome,
        Err(failure) => {
            let kept = folder.keep();
            Err(Failure::Broken(format!("{failure} (files kept in {})", kept.display())))
        }
    }
}

fn in_cluster(play: Play<'_>, options: &Options, folder: &Path, ended: &mut Ended) -> Outcome {
    let rng = Rng::at(options.seed.wrapping_add(u64::from(play.place.round)));
    let history = folder.join("history.jsonl.zst");
    let mut cluster = Cluster::start(options, folder, play.place.ground)?;
    let leader = cluster.leader()?;
    let (operator, addresses) = (cluster.operator().clone(), cluster.addresses());
    let told = |topic: &str, group: &str| operator.group(&addresses[leader].admin, topic, group);
    let load = Load::start(play.place.name, addresses.clone(), play.place.ground, &history, &operator, told)?;
    let mut run = Run::new(cluster, load, rng);
    let started = run.add_clients(play.place.ground.protocol).and_then(|()| run.goes_on());
    let outcome = started.and_then(|()| (play.steps)(&mut run)).and_then(|()| conclude(&mut run));
    ended.faults = run.faults();
    ended.counts = run.tally().counts();
    ended.silence = run.tally().longest_silence();
    drop(run);
    outcome.and_then(|()| judge(&history, play.place.ground))
}
