//! Shrinking: minimises a failing plan while it still fails in the same way.

use crate::plan::{Anchor, Plan, Settings};
use crate::verdict::{Keep, play};

/// The result of shrinking.
#[derive(Debug)]
pub struct Shrunk {
    /// The smallest failing plan found.
    pub plan: Plan,
    /// The plan's failure.
    pub failure: String,
    /// How many plans were tried.
    pub tried: u64,
}

/// Shrinks a failing plan in at most `tries` runs, reporting progress to `told`. Returns `None` if the plan does not fail.
#[must_use]
pub fn shrink(plan: &Plan, tries: u64, told: &mut dyn FnMut(&Plan)) -> Option<Shrunk> {
    let failure = play(plan, Keep::default()).failure?;
    let mut shrinker = Shrinker { kind: kind_of(&failure), plan: plan.clone(), failure, tried: 1, tries };
    loop {
        let before = shrinker.plan.clone();
        shrinker.drop_some(|plan| &mut plan.faults);
        told(&shrinker.plan);
        shrinker.drop_some(|plan| &mut plan.steps);
        told(&shrinker.plan);
        shrinker.lower_settings();
        shrinker.end_early();
        told(&shrinker.plan);
        if shrinker.plan == before || shrinker.tried >= shrinker.tries {
            break;
        }
    }
    let Shrinker { plan, failure, tried, .. } = shrinker;
    Some(Shrunk { plan, failure, tried })
}

struct Shrinker {
    /// The signature that distinguishes this failure from others.
    kind: String,
    plan: Plan,
    failure: String,
    tried: u64,
    tries: u64,
}

impl Shrinker {
    /// Adopts `plan` if it fails in the same way.
    fn takes(&mut self, plan: Plan) -> bool {
        if self.tried >= self.tries || plan == self.plan {
            return false;
        }
        self.tried += 1;
        let Some(failure) = play(&plan, Keep::default()).failure.filter(|failure| kind_of(failure) == self.kind) else {
            return false;
        };
        self.plan = plan;
        self.failure = failure;
        true
    }

    /// Removes faults or steps, starting with large chunks.
    fn drop_some<T>(&mut self, list: fn(&mut Plan) -> &mut Vec<T>) {
        let mut size = list(&mut self.plan).len().div_ceil(2).max(1);
        loop {
            let mut from = 0;
            while from < list(&mut self.plan).len() {
                let mut plan = self.plan.clone();
                let to = (from + size).min(list(&mut plan).len());
                list(&mut plan).drain(from..to);
                if !self.takes(plan) {
                    from = to;
                }
            }
            if size == 1 || self.tried >= self.tries {
                return;
            }
            size = size.div_ceil(2);
        }
    }

    /// Resets settings to their defaults and lowers counts.
    fn lower_settings(&mut self) {
        let usual = Settings::default().rows();
        for (name, value) in self.plan.settings.rows() {
            // A cluster relies on the scrub. Without it, a plan would fail even with a correct broker.
            if name == "scrub_ms" && self.plan.settings.nodes + self.plan.settings.spare_nodes > 1 {
                continue;
            }
            let usual = usual.iter().find(|(known, _)| *known == name).map_or(0, |(_, value)| *value);
            for simpler in simpler(name, value, usual) {
                let mut plan = self.plan.clone();
                if plan.settings.set(name, simpler) && self.takes(plan) {
                    break;
                }
            }
        }
    }

    /// Ends the work right after the last step or fault.
    fn end_early(&mut self) {
        let steps = self.plan.steps.iter().map(|step| step.at_us);
        let faults = self.plan.faults.iter().filter_map(|fault| match fault.anchor {
            Anchor::At(at_us) => Some(at_us),
            Anchor::Nth { .. } => None,
        });
        let last_ms = steps.chain(faults).max().unwrap_or(0) / 1000;
        for after_ms in [1, 100, 1000, 5000] {
            let mut plan = self.plan.clone();
            plan.settings.work_ms = plan.settings.work_ms.min(last_ms + after_ms);
            if self.takes(plan) {
                return;
            }
        }
    }
}

/// Returns the start of a failure without digits, which identifies the violation but not its location.
fn kind_of(failure: &str) -> String {
    let text = match failure.split_once("reason: ") {
        Some((_, reason)) => reason.lines().next().unwrap_or(""),
        None => failure.lines().next().unwrap_or(""),
    };
    let words: String = text.chars().filter(|letter| !letter.is_ascii_digit()).collect();
    words.chars().take(60).collect()
}

/// Returns the candidate replacements for a setting's value, simplest first.
fn simpler(name: &str, value: u64, usual: u64) -> Vec<u64> {
    let is_share = name.ends_with("_permille") || name.ends_with("_ppm");
    match name {
        // Another seed changes the whole run, and `work_ms` is shortened separately.
        "seed" | "work_ms" => Vec::new(),
        _ if COUNTS.contains(&name) => (1..value.min(4)).collect(),
        _ if is_share && value > 0 => vec![0],
        // A default value needs no line in a schedule.
        _ if !is_share && value != usual => vec![usual],
        _ => Vec::new(),
    }
}

/// Settings that are counts.
const COUNTS: &[&str] = &["nodes", "topics", "partitions", "groups", "consumers", "producers"];

#[cfg(test)]
mod tests {
    use super::simpler;
    use crate::plan::Settings;

    #[test]
    fn every_setting_but_the_seed_has_something_simpler() {
        let usual = Settings::default();
        for (name, value) in usual.rows() {
            let tried = simpler(name, value + 1, value);
            match name {
                "seed" | "work_ms" => assert!(tried.is_empty()),
                _ => assert!(!tried.is_empty() && !tried.contains(&(value + 1)), "{name}: {tried:?}"),
            }
        }
        assert_eq!(simpler("operations", 2000, 0), [0]);
        assert_eq!(simpler("nodes", 3, 1), [1, 2]);
        assert_eq!(simpler("partitions", 1, 3), [0; 0]);
        assert_eq!(simpler("nack_permille", 0, 80), [0; 0]);
    }
}
