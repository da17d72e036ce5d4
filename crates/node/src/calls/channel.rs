//! One end of a reliable, ordered stream of items over a peer link, which may lose, repeat or reorder frames.
//!
//! Items are encoded into a byte stream, which is cut into numbered chunks and sent with go-back-N retransmission. Chunks keep a
//! large reply from exceeding the link's frame limit or delaying log replication for long. The receiver keeps chunks that arrive
//! early: if it dropped them, each retransmission would get only a few chunks further, and a busy link would never catch up.
//!
//! # Invariants
//! 1. The other end reads each item at most once, and in order.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use mortarmq_calls::{DecodeError, Item};

use crate::api::call_frame::Segment;

/// The sending and receiving state of one end.
#[derive(Debug, Default)]
pub(super) struct Channel {
    /// Encoded items that are not cut into chunks yet.
    unsent: BytesMut,
    /// Chunks that the other end has not acknowledged. The first has the number `acked`.
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    acked: u64,
    /// The size of all acknowledged chunks.
    pub(super) acked_bytes: u64,
    /// The number of the next chunk to send. A retransmission resets it to `acked`.
    next: u64,
    /// Ticks since the other end last acknowledged a chunk.
    stalled_ticks: u32,
    /// The number of chunks received.
    received: u64,
    /// Chunks that arrived before an earlier one, by number. They are part of the sender's window.
    out_of_order: BTreeMap<u64, Bytes>,
    /// Received bytes that do not form a complete item yet.
    partial: BytesMut,
    /// Bytes received since this end last sent an acknowledgement.
    unacked_bytes: usize,
    /// Whether to send a segment even without data.
    must_send: bool,
}

impl Channel {
    /// Queues an item: a u32 length, then its encoding.
    pub(super) fn send(&mut self, item: &impl Item) {
        let start = self.unsent.len();
        self.unsent.put_u32(0);
        item.encode(&mut self.unsent);

        let length = u32::try_from(self.unsent.len() - start - 4).expect("an item is far smaller than 4 GiB");
        self.unsent[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// The bytes that the other end has not acknowledged.
    pub(super) fn backlog(&self) -> usize {
        self.unsent.len() + self.chunk_bytes
    }

    /// Has the next poll return a segment even without data, which shows the other end that this one is alive.
    pub(super) const fn keep_alive(&mut self) {
        self.must_send = true;
    }

    /// The next segment to send.
    pub(super) fn poll(&mut self) -> Option<Segment> {
        let index = usize::try_from(self.next - self.acked).expect("at most the number of chunks");
        if index == self.chunks.len() && !self.unsent.is_empty() && self.chunk_bytes < WINDOW_BYTES {
            let chunk = self.unsent.split_to(self.unsent.len().min(CHUNK_BYTES)).freeze();
            self.chunk_bytes += chunk.len();
            self.chunks.push_back(chunk);
        }
        let data = self.chunks.get(index).cloned();
        // Small amounts are acknowledged with the next data or tick, which halves the frames of a busy channel.
        if !std::mem::take(&mut self.must_send) && data.is_none() && self.unacked_bytes < WINDOW_BYTES / 4 {
            return None;
        }
        let number = self.next;
        self.next += u64::from(data.is_some());
        self.unacked_bytes = 0;
        Some(Segment { received: self.received, number, data: data.unwrap_or_default() })
    }

    /// Takes in a segment from the other end.
    pub(super) fn handle(&mut self, segment: &Segment) {
        while self.acked < segment.received
            && let Some(chunk) = self.chunks.pop_front()
        {
            self.chunk_bytes -= chunk.len();
            self.acked += 1;
            self.acked_bytes += chunk.len() as u64;
            self.stalled_ticks = 0;
        }
        self.next = self.next.max(self.acked);
        self.unacked_bytes += segment.data.len();
        if segment.number >= self.received && !segment.data.is_empty() {
            self.out_of_order.insert(segment.number, segment.data.clone());
        }
        while let Some(chunk) = self.out_of_order.remove(&self.received) {
            self.received += 1;
            self.partial.extend_from_slice(&chunk);
        }
    }

    /// The next complete item. After an error, the channel must be closed.
    pub(super) fn next_item<T: Item>(&mut self) -> Option<Result<T, DecodeError>> {
        let length = (&self.partial[..]).try_get_u32().ok()? as usize;
        let item = T::decode(self.partial.get(4..4 + length)?);
        self.partial.advance(4 + length);
        Some(item)
    }

    /// Runs the retransmission and delayed acknowledgement timers, and frees empty buffers, which a burst may have grown.
    pub(super) fn tick(&mut self) {
        for buffer in [&mut self.unsent, &mut self.partial].into_iter().filter(|buffer| buffer.is_empty()) {
            *buffer = BytesMut::new();
        }
        self.must_send |= self.unacked_bytes > 0;
        self.stalled_ticks = if self.chunks.is_empty() { 0 } else { self.stalled_ticks + 1 };
        if self.stalled_ticks >= RESEND_TICKS {
            (self.next, self.stalled_ticks) = (self.acked, 0);
        }
    }
}

const CHUNK_BYTES: usize = 256 << 10;
/// The most bytes in flight, and so the most that one retransmission repeats.
const WINDOW_BYTES: usize = 4 << 20;
/// 200 ms, several times the delay of an acknowledgement.
const RESEND_TICKS: u32 = 4;

#[cfg(test)]
mod tests {
    use super::{CHUNK_BYTES, Channel, Segment, WINDOW_BYTES};
    use bytes::BytesMut;
    use mortarmq_calls::{DecodeError, Item};
    use mortarmq_util::Rng;

    #[derive(PartialEq)]
    struct Blob(Vec<u8>);

    impl Item for Blob {
        fn encode(&self, output: &mut BytesMut) {
            output.extend_from_slice(&self.0);
        }

        fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
            Ok(Self(bytes.to_vec()))
        }
    }

    #[test]
    fn items_arrive_once_and_in_order_although_segments_are_lost_repeated_and_reordered() {
        for seed in 0..20 {
            let mut random = Rng::new(seed);
            let size = |number: usize| if number.is_multiple_of(50) { 3 * CHUNK_BYTES } else { number };
            let items: Vec<Blob> = (0..200).map(|number| Blob(vec![number as u8; size(number)])).collect();
            let (mut ends, mut network) = ([Channel::default(), Channel::default()], Vec::<(usize, Segment)>::new());
            let (mut unsent, mut arrived) = (items.iter(), Vec::<Blob>::new());
            for _ in 0..5000 {
                unsent.next().into_iter().for_each(|item| ends[0].send(item));
                for (from, end) in ends.iter_mut().enumerate() {
                    if random.below(4) == 0 {
                        end.tick();
                    }
                    network.extend(std::iter::from_fn(|| end.poll()).map(|segment| (1 - from, segment)));
                }
                while !network.is_empty() {
                    let (to, segment) = network.remove(usize::from(network.len() > 1 && random.below(10) == 0));
                    (0..[0, 2, 1, 1, 1, 1][random.below(6) as usize]).for_each(|_| ends[to].handle(&segment));
                }
                arrived.extend(std::iter::from_fn(|| ends[1].next_item::<Blob>()).map(Result::unwrap));
            }
            assert!(arrived == items, "seed {seed}: {} of {} items", arrived.len(), items.len());
            assert_eq!(ends[0].backlog(), 0, "seed {seed}");
        }
    }

    #[test]
    fn reordered_chunks_need_no_retransmission() {
        let (mut sender, mut receiver) = (Channel::default(), Channel::default());
        let send = |item: u8| {
            sender.send(&Blob(vec![item]));
            sender.poll().expect("the window has room")
        };
        let segments: Vec<Segment> = (0..10).map(send).collect();
        segments.iter().rev().for_each(|segment| receiver.handle(segment));
        assert!(std::iter::from_fn(|| receiver.next_item::<Blob>()).flat_map(|item| item.unwrap().0).eq(0..10));
    }

    #[test]
    fn a_silent_receiver_is_sent_one_window() {
        let mut channel = Channel::default();
        channel.send(&Blob(vec![0; 3 * WINDOW_BYTES]));
        let sent: usize = std::iter::from_fn(|| channel.poll()).map(|segment| segment.data.len()).sum();
        assert_eq!(sent, WINDOW_BYTES);
    }
}
