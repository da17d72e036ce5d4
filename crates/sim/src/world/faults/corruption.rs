//! Corruption faults: durable bytes change or disappear. A single node has no other copy, so it must report the damage and exit,
//! or hold the unreadable messages and keep serving the rest (failure rule 3, P11). It must never return a wrong response.
//!
//! If a node refuses to start, the simulator restores the damaged file as if from a backup. The next start must then find all
//! data as it was: a refused start modifies nothing.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use mortarmq_history::{Operate, OperateKind, Outcome, Record};
use mortarmq_node::ReadJob;
use mortarmq_shard::MessageLocation;
use mortarmq_storage::ScrubStep;
use mortarmq_types::TopicIncarnation;

use super::DATA_DIR;
use super::damage::{Damage, Harm, cut, delete, files_of, flip, old};
use crate::clients::value::{Held, read_value};
use crate::history::path_name;
use crate::plan::{Action, FaultKind, Part, Way};
use crate::world::World;
use crate::world::event::{Event, Input};

/// Whether this corruption can hit a running node, which never rereads its journal and whose open files are never replaced.
pub(crate) fn can_rot_alive(part: Part, way: Way) -> bool {
    part != Part::Journal && way == Way::Flip
}

impl World {
    /// Corrupts bytes of a part, if it has any. Recent writes are hit more often; `journal_end` locates them in the
    /// journal.
    pub(crate) fn rot(&mut self, node: usize, kind: FaultKind, journal_end: Option<(PathBuf, u64)>) {
        let FaultKind::Rot { part, way, place, .. } = kind else { return };
        let journal_step_bytes = self.settings.journal_file_bytes / 4;
        let machine = &mut self.nodes[node];
        let disk = machine.disk.clone();
        let files = files_of(&disk, part);
        let damage = match way {
            Way::Flip => flip(&disk, &files, place, journal_end),
            Way::Cut => cut(&disk, &files, place, (part == Part::Journal).then_some(journal_step_bytes)),
            Way::Old => machine.former.as_ref().and_then(|former| old(&disk, former, part, &files, place)),
            Way::Missing => delete(&disk, &files, place),
        };
        let Some((path, harm)) = damage else { return };
        let struck = Damage { kind, path, harm };
        // More damage could not be distinguished from later writes to the file.
        let before = self.nodes[node].damages.iter().filter(|damage| damage.path == struck.path).count();
        let is_in_hole = struck.is_in_hole(&disk);
        self.tally.reach_times("bit flip in a hole undone", u64::from(is_in_hole));
        if before >= STRUCK_MAX || is_in_hole || !self.is_within_budget(node, &struck) {
            struck.mend(&disk);
            return;
        }

        let is_old =
            |damage: &Damage| damage.path == struck.path && matches!(damage.kind, FaultKind::Rot { way: Way::Old, .. });
        if way == Way::Flip && self.nodes[node].damages.iter().any(is_old) {
            self.tally.reach("bit flipped in an old file");
        }
        if self.damages_beside(node).next().is_some() {
            self.tally.reach("corruption on several nodes at once");
        }
        let path = &struck.path;
        self.trace.note(self.now_us, "rot", &[node as u64]);
        self.trace.explain(|| path.display().to_string());
        self.tally.fault(kind);
        self.nodes[node].rotten_dirs.extend(struck.path.parent().map(Path::to_path_buf));
        self.nodes[node].damages.push(struck);
    }

    /// Returns whether the node stopped with an error that names injected corruption, and if so repairs that
    /// corruption.
    pub(crate) fn is_refusal(&mut self, node: usize, error: &str) -> bool {
        let machine = &mut self.nodes[node];
        let names = |damage: &Damage| error.contains(&*damage.path.to_string_lossy());
        let Some(found) = machine.damages.iter().position(names) else { return false };
        let says_where = ["offset", "version", "missing", "lost bytes", "cannot read", "damaged"];
        if !says_where.iter().any(|word| error.contains(word)) {
            return false;
        }
        let path = machine.damages[found].path.clone();
        let (named, left) =
            std::mem::take(&mut machine.damages).into_iter().partition::<Vec<_>, _>(|damage| damage.path == path);
        machine.damages = left;
        // Damage can overlap, so undo it in reverse order.
        let (named, unmended): (Vec<_>, Vec<_>) =
            named.into_iter().rev().partition(|damage| damage.mend(&machine.disk));
        machine.damages.extend(unmended.into_iter().rev().filter(|damage| matches!(damage.harm, Harm::Bit { .. })));
        if named.is_empty() {
            self.fail(format!("P11: corrupt file {} was modified before the node stopped: {error}", path.display()));
        }
        self.trace.note(self.now_us, "refused", &[node as u64]);
        self.trace.explain(|| error.to_owned());
        named.iter().for_each(|damage| self.tally.refuse(damage.kind));
        let is_missing = named.iter().any(|damage| matches!(damage.harm, Harm::Missing { .. }));
        self.tally.reach(if is_missing { "node stopped on a missing file" } else { "node stopped on corruption" });
        true
    }

    /// Returns the damaged files and their current contents.
    pub(crate) fn damaged_files(&self, node: usize) -> Vec<(PathBuf, Option<Vec<u8>>)> {
        let machine = &self.nodes[node];
        let contents = |damage: &Damage| (damage.path.clone(), machine.disk.contents(&damage.path).ok());
        machine.damages.iter().map(contents).collect()
    }

    /// Checks that a failed start did not modify the files that its error names (P11).
    pub(crate) fn expect_unchanged(&mut self, node: usize, before: &[(PathBuf, Option<Vec<u8>>)], error: &str) {
        let machine = &self.nodes[node];
        let is_changed = |(path, contents): &&(PathBuf, Option<Vec<u8>>)| {
            error.contains(&*path.to_string_lossy()) && machine.disk.contents(path).ok() != *contents
        };
        if let Some((path, _)) = before.iter().find(is_changed) {
            self.fail(format!("P11: a failed start modified corrupt file {}: {error}", path.display()));
        }
    }

    /// Forgets damage that a successful start made irrelevant: overwritten journal bits and replaced files.
    pub(crate) fn rot_let_it_start(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let disk = &machine.disk;
        let is_over = |damage: &Damage| match damage.harm {
            Harm::Bit { .. } => matches!(damage.kind, FaultKind::Rot { part: Part::Journal, .. }),
            Harm::File { .. } | Harm::Missing { .. } => true,
            Harm::Scripted => false,
        };
        let (over, left) = std::mem::take(&mut machine.damages).into_iter().partition::<Vec<_>, _>(is_over);
        // Undo damage left in a spare file, or it would surface under another name when that becomes a journal file.
        over.iter().filter(|damage| matches!(damage.harm, Harm::Bit { .. })).for_each(|damage| _ = damage.mend(disk));
        machine.damages = left;
    }

    /// Whether a read error names a file with injected corruption, or one that may hold copies of corrupt messages.
    pub(crate) fn is_rotten(&self, node: usize, reason: &str) -> bool {
        self.nodes[node].damages.iter().any(|damage| reason.contains(&*damage.path.to_string_lossy()))
            || self.names_unreadable_copy(reason)
    }

    fn names_unreadable_copy(&self, text: &str) -> bool {
        self.topics.incarnations().any(|(id, _)| text.contains(&id.to_hex()) && self.may_have_unreadable_copies(id))
    }

    /// Whether a topic is the child of a corrupted topic on a single node. The copy of a corrupt message is unreadable
    /// forever.
    fn may_have_unreadable_copies(&self, topic: TopicIncarnation) -> bool {
        let is_corrupt = |parent: &TopicIncarnation| {
            let dir = Path::new(DATA_DIR).join("topics").join(parent.to_hex());
            self.nodes[0].rotten_dirs.iter().any(|rotten| rotten.starts_with(&dir))
        };
        !self.has_peers() && self.histories.parents_of(&self.topics, topic).iter().any(is_corrupt)
    }

    /// Handles a copy whose source message is unreadable. A dead letter is then marked as such and has no value.
    pub(crate) fn letter_lost_its_value(&mut self, node: usize, from: MessageLocation, reason: &str) {
        let state = self.nodes[node].process.as_ref().map(|process| process.node.shard().state());
        if self.has_peers() && state.is_some_and(|state| !state.topics.contains_key(&from.topic)) {
            // The topic and its dead letters are being deleted, so the record will never be repaired.
            // The check at the end of the run reports a link's copy that is lost this way.
            return;
        }
        if !self.is_rotten(node, reason) || self.has_peers() {
            return self.fail(format!("P4: cannot read {from:?}, the source of a copy: {reason}"));
        }
        let machine = &self.nodes[node];
        let Some(process) = &machine.process else { return };
        // Like the checker, the simulator knows more than the node: undo the damage briefly to read the original.
        let repaired: Vec<&Damage> = machine.damages.iter().rev().filter(|damage| damage.mend(&machine.disk)).collect();
        let read = process.reader.read_records(from.topic, from.partition, from.seq, from.seq.next(), usize::MAX);
        repaired.into_iter().rev().for_each(|damage| damage.strike_again(&machine.disk));
        let records = read.unwrap_or_default();
        let record = records.first().and_then(|found| mortarmq_shard::record::open_record(&found.record).ok());
        let Some(known) = record.and_then(|record| read_value(&record)) else {
            let place = (from.topic, from.partition.get(), from.seq.get());
            if self.delivered_where_it_rots(place).is_none() {
                self.fail(format!(
                    "a dead letter lost its value, and the simulator cannot identify the message: {from:?}"
                ));
            }
            return;
        };
        let is_parent =
            state.and_then(|state| state.topics.get(&from.topic)).is_some_and(|topic| !topic.children.is_empty());
        self.tally.reach(if is_parent { "corrupt message copied" } else { "dead letter without its value" });
        // A dead letter of a dead letter is identified by the position where the message first failed.
        let place = self.origin(from.topic, &known).unwrap_or((from.topic, from.partition.get(), from.seq.get()));
        self.lost_values.insert(place, known.message);
    }

    /// Records the revocation of an unreadable delivery, which its consumer never saw, and of later leases on the same key.
    pub(crate) fn record_taken_back(&mut self, job: &ReadJob) {
        let ReadJob::Records { topic, .. } = *job else { return };
        let (incarnation, groups) = match self.letters.get(&topic) {
            Some(source) => (*source, vec![None]),
            None => {
                let Some(known) = self.topics.incarnation(topic) else { return };
                (topic, (0..self.topics.get(known.topic).groups.len()).map(Some).collect())
            }
        };
        for group in groups {
            let Some(path) = path_name(&self.topics, incarnation, group) else { continue };
            let record = Record::Operate(Operate {
                client: None,
                kind: OperateKind::Revoke,
                path: Cow::Owned(path),
                msg: None,
                call: self.now_ns(),
                ret: None,
                outcome: Outcome::Unknown,
                commit: None,
                epoch: None,
                action: None,
            });
            self.histories.record(incarnation, &record);
        }
    }

    /// Returns the message of a dead letter that has no value.
    pub(crate) fn lost_value(&self, letters: TopicIncarnation, known: &Held) -> Option<String> {
        let place = self.origin(letters, known)?;
        self.lost_values.get(&place).or_else(|| self.delivered_where_it_rots(place)).cloned()
    }

    /// Returns the message delivered from a position in a corrupted partition. Recovery rebuilds dead letters without the
    /// simulator observing it, but a dead-lettered message was delivered earlier.
    fn delivered_where_it_rots(&self, place: (TopicIncarnation, u16, u64)) -> Option<&String> {
        let dir = Path::new(DATA_DIR).join("topics").join(place.0.to_hex()).join(place.1.to_string());
        (self.nodes[0].rotten_dirs.contains(&dir) || self.may_have_unreadable_copies(place.0))
            .then(|| self.delivered_from.get(&place))?
    }

    /// Returns the position of a dead letter's source message.
    fn origin(&self, letters: TopicIncarnation, known: &Held) -> Option<(TopicIncarnation, u16, u64)> {
        let state = self.nodes[0].process.as_ref()?.node.shard().state();
        let source = state.topics.get(&letters)?.name.strip_prefix("$dlq.")?;
        let (topic, _) = state.topics.iter().find(|(_, topic)| topic.name == source)?;
        let (partition, seq) = known.origin_place?;
        Some((*topic, partition, seq))
    }

    /// After the workload, undoes corruption that did not prevent a start, and restarts the node to retry its failed reads.
    pub(crate) fn mend_at_the_end(&mut self) {
        // A cluster repairs the data that it reads by itself.
        if self.settings.mends == 0 || self.has_peers() {
            return;
        }
        for node in 0..self.nodes.len() {
            let machine = &mut self.nodes[node];
            // Damage can overlap, so undo it in reverse order.
            let damages = std::mem::take(&mut machine.damages).into_iter().rev();
            let (repaired, left): (Vec<_>, Vec<_>) = damages.partition(|damage| damage.mend(&machine.disk));
            machine.damages = left;
            if !repaired.is_empty() {
                self.restart(node);
            }
        }
    }

    /// Purges unreadable messages, as an operator would, once progress has stopped and the corruption will not be
    /// repaired. A dead letter that recovery rebuilt without its value stays that way, and so does a message redriven
    /// from it earlier.
    pub(crate) fn purge_unreadable(&mut self) {
        if self.has_peers() {
            return;
        }
        let Some(process) = &self.nodes[0].process else { return };
        let state = process.node.shard().state();
        let mut actions = Vec::new();
        for group in state.groups.values() {
            let nobody_mends = self.settings.mends == 0 || self.may_have_unreadable_copies(group.topic);
            let is_held = group.partitions.made().any(|(_, partition)| {
                let is_redriven = |seq| partition.sources().any(|(redriven, _)| redriven == seq);
                partition.held().any(|(seq, _)| nobody_mends || is_redriven(seq))
            });
            let Some(topic) = state.topics.get(&group.topic).filter(|_| is_held) else { continue };
            let name = topic.name.strip_prefix("$dlq.").unwrap_or(&topic.name);
            let places = 0..self.topics.len();
            let Some(place) = places.into_iter().find(|place| self.topics.get(*place).name == name) else { continue };
            let mut groups = self.topics.get(place).groups.iter();
            let named = topic
                .groups
                .iter()
                .find(|(_, id)| state.groups.get(id).is_some_and(|found| std::ptr::eq(found, group)));
            let number = named.and_then(|(named, _)| groups.position(|known| known.name == **named));
            actions.push(match number {
                Some(named) if name == topic.name => Action::Purge { topic: place as u64, group: named as u64 },
                _ => Action::PurgeLetters { topic: place as u64, count: 10_000 },
            });
        }
        for action in actions {
            self.tally.reach("unreadable messages purged");
            self.purge(action);
        }
    }

    /// Occasionally saves a copy of the disk, for faults that revert a file.
    pub(crate) fn keep_former(&mut self, node: usize) {
        if self.keeps_former && self.loss.one_in(3) {
            self.nodes[node].former = Some(self.nodes[node].disk.after_process_kill());
        }
    }

    /// Runs one scrub step and checks that it finds only injected corruption.
    pub(crate) fn scrub(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let mut found = Vec::new();
        let step = process.scrub.step(SCRUB_STEP_BYTES, &mut |finding| found.push(finding));
        let pause_ms = match step {
            Ok(ScrubStep::Read { .. }) => 50,
            Ok(ScrubStep::PassDone(_)) => {
                self.tally.reach("scrub pass completed");
                self.settings.scrub_ms
            }
            Err(_) if self.nodes[node].struck().is_some() => return self.after_disk(node),
            Err(error) => return self.fail(format!("the scrub failed: {error}")),
        };
        for finding in found.into_iter().filter(|finding| finding.is_damage) {
            if self.nodes[node].struck().is_some() {
                continue;
            }
            let is_injected = self.nodes[node].damages.iter().any(|damage| damage.path == finding.path);
            if !is_injected && !self.names_unreadable_copy(&finding.path.to_string_lossy()) {
                return self.fail(format!("P11: the scrub reported corruption in an intact file: {finding:?}"));
            }
            self.tally.reach("scrub found corruption");
            if let Some(range) = finding.range() {
                self.give(node, Input::Damaged { range, copy: None });
            }
        }
        let life = self.nodes[node].life;
        self.at(self.now_us + pause_ms * 1000, Event::Scrub { node, life });
    }
}

/// Maximum concurrent corruptions per file, so that the damage can be distinguished from later writes.
const STRUCK_MAX: usize = 2;
/// Bytes read per scrub step, as in the server.
const SCRUB_STEP_BYTES: u64 = 256 << 10;
