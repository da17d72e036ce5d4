//! The channels of a connection, and which of them have work. An idle channel costs no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::replace;

use mortarmq_types::MonotonicTime;

use super::LOCKS;
use crate::channel::{Channel, Ending, Output, Upstream};
use crate::frame::Writer;

pub(super) struct Channels<U: Upstream> {
    slots: BTreeMap<u16, Box<Slot<U>>>,
    /// The channels to advance. This list and the next may name some that have closed.
    awake: VecDeque<u16>,
    /// The channels that wait for the socket to accept output.
    writers: VecDeque<u16>,
    timers: BTreeSet<(MonotonicTime, u16)>,
    /// The sum over all slots.
    load: Load,
    ending: Option<Ending>,
}

/// The state of channels when they last advanced.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) held_bytes: usize,
    pub(super) transaction_bytes: usize,
    /// The number of channels that wait for disk space.
    pub(super) blocked: usize,
}

struct Slot<U: Upstream> {
    channel: Channel<U>,
    is_awake: bool,
    is_writer: bool,
    /// Its entry in `timers`. It may be early, so that a deadline that moves with each message costs nothing.
    timer: Option<MonotonicTime>,
    load: Load,
}

impl<U: Upstream> Channels<U> {
    pub(super) fn new() -> Self {
        Self {
            slots: BTreeMap::new(),
            awake: VecDeque::new(),
            writers: VecDeque::new(),
            timers: BTreeSet::new(),
            load: Load::default(),
            ending: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn contains(&self, number: u16) -> bool {
        self.slots.contains_key(&number)
    }

    pub(super) const fn load(&self) -> Load {
        self.load
    }

    pub(super) fn deadline(&self) -> Option<MonotonicTime> {
        self.timers.first().map(|(time, _)| *time)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u16, &mut Channel<U>)> {
        self.slots.iter_mut().map(|(number, slot)| (*number, &mut slot.channel))
    }

    pub(super) fn insert(&mut self, number: u16, channel: Channel<U>) {
        let slot = Slot { channel, is_awake: false, is_writer: false, timer: None, load: Load::default() };
        self.slots.insert(number, Box::new(slot));
        self.wake(number);
    }

    pub(super) fn remove(&mut self, number: u16) {
        let Some(slot) = self.slots.remove(&number) else { return };
        self.load.replace_part(slot.load, Load::default());
        if let Some(time) = slot.timer {
            self.timers.remove(&(time, number));
        }

        self.release_locks();
    }

    /// Ends the client's channels, and after them the locks.
    pub(super) fn close(&mut self, ending: Ending) {
        let numbers: Vec<u16> = self.slots.keys().copied().filter(|number| *number != LOCKS).collect();
        for number in numbers {
            self.wake(number).expect("it is listed").close(ending);
        }

        self.ending = Some(ending);
        self.release_locks();
    }

    /// Returns a channel for an input, and schedules it.
    pub(super) fn wake(&mut self, number: u16) -> Option<&mut Channel<U>> {
        let slot = self.slots.get_mut(&number)?;
        if !replace(&mut slot.is_awake, true) {
            self.awake.push_back(number);
        }
        Some(&mut slot.channel)
    }

    pub(super) fn wake_writers(&mut self) {
        // The first may fill the writer again, so they take turns at being first.
        self.writers.rotate_left(self.writers.len().min(1));

        while let Some(number) = self.writers.pop_front() {
            self.slots.entry(number).and_modify(|slot| slot.is_writer = false);
            self.wake(number);
        }
    }

    pub(super) fn wake_due(&mut self, now: MonotonicTime) {
        while let Some(&(time, number)) = self.timers.first()
            && time <= now
        {
            self.timers.pop_first();
            self.slots.entry(number).and_modify(|slot| slot.timer = None);
            self.wake(number);
        }
    }

    pub(super) fn next_awake(&mut self) -> Option<u16> {
        self.awake.pop_front()
    }

    /// Advances a channel until `fetch` has no more events for it, and notes what it waits for.
    pub(super) fn advance(
        &mut self,
        number: u16,
        now: MonotonicTime,
        writer: &mut Writer,
        mut fetch: impl FnMut(&mut Channel<U>, &Writer) -> bool,
    ) {
        let Some(slot) = self.slots.get_mut(&number) else { return };
        let channel = &mut slot.channel;
        slot.is_awake = false;

        fetch(channel, writer);
        channel.advance(now, writer);
        while fetch(channel, writer) {
            channel.advance(now, writer);
        }

        // Events that were taken early pause the pipeline until the channel fetches with room in the writer.
        let awaits_writer = channel.awaits_writer() || !channel.wants_events(writer);
        if awaits_writer && !replace(&mut slot.is_writer, true) {
            self.writers.push_back(number);
        }
        if let Some(deadline) = channel.deadline()
            && slot.timer.is_none_or(|time| deadline < time)
        {
            if let Some(time) = slot.timer.replace(deadline) {
                self.timers.remove(&(time, number));
            }
            self.timers.insert((deadline, number));
        }

        let load = Load {
            held_bytes: channel.held_bytes(),
            transaction_bytes: channel.transaction_bytes(),
            blocked: channel.is_blocked().into(),
        };
        self.load.replace_part(replace(&mut slot.load, load), load);
    }

    pub(super) fn poll_output(&mut self, number: u16) -> Option<Output> {
        self.slots.get_mut(&number)?.channel.poll_output()
    }

    fn release_locks(&mut self) {
        if let Some(ending) = self.ending
            && self.slots.len() == 1
            && let Some(locks) = self.wake(LOCKS)
        {
            locks.close(ending);
        }
    }
}

impl Load {
    const fn replace_part(&mut self, old: Self, new: Self) {
        self.held_bytes = self.held_bytes - old.held_bytes + new.held_bytes;
        self.transaction_bytes = self.transaction_bytes - old.transaction_bytes + new.transaction_bytes;
        self.blocked = self.blocked - old.blocked + new.blocked;
    }
}
