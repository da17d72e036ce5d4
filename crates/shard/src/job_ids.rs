//! Job ids. An id has the shape of a UUID but holds its message's location, so finding a job needs no index.
//!
//! A **plain** id shows that location, as `cccccccc-iiii-8iii-8ppp-ssssssssssss`: issuer, topic, partition and sequence. Whoever has
//! one can count to the ids of other jobs. A **sealed** id has the same 120 bits encrypted with the cluster's [`IdKey`], and a 9 in
//! place of the second 8.
//!
//! A job has one id for life, so a topic is sealed only from the moment at which its shard gets the key.
//!
//! # Invariants
//! 1. In a shard that has the key, every listing has `sealed_after`.
//! 2. Neither the key nor a listing's `sealed_after` ever changes.

use mortarmq_types::{Partition, Seq, TopicIncarnation};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::catalog::Catalog;
use crate::effect::MessageLocation;
use crate::lineage::{Lineage, Rewind, is_after};

/// The secret that seals the job ids of a cluster, and of its restores.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct IdKey(pub [u8; 16]);

/// What an id says about its job. Only [`Catalog::confirms`] shows that it is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdClaim {
    /// The result of [`Self::topic_bits`].
    pub topic: u64,
    pub partition: Partition,
    pub seq: Seq,
    /// The first 32 bits of the id of the cluster that stored the message, salted by its topic's rewinds.
    issuer: u32,
    is_sealed: bool,
}

impl IdClaim {
    /// The part of an incarnation that fits into an id.
    #[must_use]
    pub const fn topic_bits(topic: TopicIncarnation) -> u64 {
        topic.get() & mask(TOPIC_BITS) as u64
    }

    fn pack(self) -> u128 {
        let fields =
            [(self.topic, TOPIC_BITS), (self.partition.get().into(), PARTITION_BITS), (self.seq.get(), SEQ_BITS)];
        fields
            .into_iter()
            .fold(self.issuer.into(), |block, (value, bits)| block << bits | u128::from(value) & mask(bits))
    }

    fn unpack(mut block: u128, is_sealed: bool) -> Self {
        let [seq, partition, topic] = [SEQ_BITS, PARTITION_BITS, TOPIC_BITS].map(|bits| {
            let value = block & mask(bits);
            block >>= bits;
            value as u64
        });
        Self { topic, partition: Partition::new(partition as u16), seq: Seq::new(seq), issuer: block as u32, is_sealed }
    }
}

impl Catalog {
    /// The id of a message. In a copy of the catalog, it is final only if [`Self::has_final_ids`], or if the copy is newer than the message.
    #[must_use]
    pub fn job_id(&self, message: MessageLocation) -> u128 {
        self.lineage.write_id(self.claim(message, self.lineage.cluster_of(message).unwrap_or_default()))
    }

    /// Whether a claim names this message. The id of a cluster that the message was restored into also names no other.
    #[must_use]
    pub fn confirms(&self, claim: IdClaim, message: MessageLocation) -> bool {
        self.lineage.holders_of(message).any(|cluster_id| self.claim(message, cluster_id) == claim)
    }

    /// Whether no later version of the catalog gives a message of this topic another id. A topic that it lacks is new or deleted.
    #[must_use]
    pub fn has_final_ids(&self, topic: TopicIncarnation) -> bool {
        self.lineage.id_key().is_some() && self.listing_of(topic).is_none_or(|listing| listing.sealed_after.is_some())
    }

    fn claim(&self, message: MessageLocation, cluster_id: [u8; 16]) -> IdClaim {
        let listing = self.listing_of(message.topic);
        let salt = listing.map_or(0, |listing| Rewind::salt_of(&listing.rewinds, message));
        let is_sealed = self.lineage.id_key().is_some()
            && listing.is_none_or(|listing| listing.sealed_after.as_ref().is_some_and(|last| is_after(last, message)));

        let MessageLocation { topic, partition, seq } = message;
        let issuer = (u128::from_be_bytes(cluster_id) >> 96) as u32 ^ salt;
        IdClaim { topic: IdClaim::topic_bits(topic), partition, seq, issuer, is_sealed }
    }
}

impl Lineage {
    /// What an id claims; `None` if it is sealed, and the cluster has no key.
    #[must_use]
    pub fn read_id(&self, id: u128) -> Option<IdClaim> {
        let block = (id >> 80) << 72 | (id >> 64 & mask(12)) << 60 | id & mask(60);
        match id >> 60 & 0xf {
            PLAIN => Some(IdClaim::unpack(block, false)),
            SEALED => Some(IdClaim::unpack(self.id_key()?.mix(block, (0..ROUNDS).rev()), true)),
            _ => None,
        }
    }

    /// The reverse of [`Self::read_id`].
    #[must_use]
    pub fn write_id(&self, claim: IdClaim) -> u128 {
        let (block, variant) = match self.id_key().filter(|_| claim.is_sealed) {
            Some(key) => (key.mix(claim.pack(), 0..ROUNDS), SEALED),
            None => (claim.pack(), PLAIN),
        };
        (block >> 72) << 80 | UUID_VERSION << 76 | (block >> 60 & mask(12)) << 64 | variant << 60 | block & mask(60)
    }
}

impl IdKey {
    /// A Feistel network, because no block cipher has the 120 bits that a UUID leaves. The same rounds in reverse undo it.
    fn mix(self, block: u128, rounds: impl Iterator<Item = u64>) -> u128 {
        let hasher = SipHasher13::new_with_key(&self.0);
        let mut halves = [(block >> HALF_BITS) as u64, (block & mask(HALF_BITS)) as u64];

        for round in rounds {
            let source = (round % 2) as usize;
            halves[1 - source] ^= hasher.hash(&(round << HALF_BITS | halves[source]).to_be_bytes()) >> (64 - HALF_BITS);
        }
        u128::from(halves[0]) << HALF_BITS | u128::from(halves[1])
    }
}

/// Omits the key, because debug output ends up in logs.
impl std::fmt::Debug for IdKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("IdKey")
    }
}

const fn mask(bits: u32) -> u128 {
    (1 << bits) - 1
}

const TOPIC_BITS: u32 = 28;
const PARTITION_BITS: u32 = 12;
const SEQ_BITS: u32 = 48;
const HALF_BITS: u32 = 60;
/// With four rounds, some 2^30 known ids would show a pattern. Six take about 2^60.
const ROUNDS: u64 = 6;

/// The version of UUIDs whose layout is the application's own.
const UUID_VERSION: u128 = 8;
/// The first digit of the fourth group.
const PLAIN: u128 = 8;
const SEALED: u128 = 9;

#[cfg(test)]
mod tests {
    use mortarmq_types::{Partition, Seq, TopicIncarnation};

    use super::{IdClaim, IdKey};
    use crate::catalog::{Catalog, Listing};
    use crate::effect::MessageLocation;
    use crate::lineage::{Generation, Lineage};

    const TOPIC: TopicIncarnation = TopicIncarnation::new(0x123_4567);

    /// Its topic had 41 messages in each partition when it was sealed.
    fn catalog(key: u8) -> Catalog {
        let generation = Generation { cluster_id: [0xab; 16], id_key: Some(IdKey([key; 16])), ..Generation::default() };
        let mut catalog = Catalog::default();
        catalog.lineage = Lineage(vec![generation]).into();

        let sealed_after = Some(vec![Seq::new(41); 1024]);
        catalog.list("jobs".to_owned(), Listing { id: TOPIC, sealed_after, ..Listing::default() });
        catalog
    }

    fn at(seq: u64) -> MessageLocation {
        MessageLocation { topic: TOPIC, partition: Partition::new(1023), seq: Seq::new(seq) }
    }

    #[test]
    fn ids_keep_their_encoding() {
        let catalog = catalog(1);
        assert_eq!(catalog.job_id(at(41)), 0xabab_abab_1234_8567_83ff_0000_0000_0029);
        assert_eq!(catalog.job_id(at(42)), 0xfa98_f0c6_c281_8954_9288_df17_e6a3_1127);
    }

    #[test]
    fn a_job_has_only_one_id() {
        let catalog = catalog(1);
        for message in [at(41), at(42)] {
            let claim = catalog.lineage.read_id(catalog.job_id(message)).expect("the cluster has a key");
            assert!(catalog.confirms(claim, message), "{claim:?}");
            assert!(!catalog.confirms(IdClaim { is_sealed: !claim.is_sealed, ..claim }, message), "{claim:?}");
        }
    }

    #[test]
    fn a_sealed_id_depends_on_every_bit_and_on_the_key() {
        let (own, other) = (catalog(1), catalog(2));
        let id = own.job_id(at(42));

        for near in [own.job_id(at(43)), other.job_id(at(42))] {
            assert!((id ^ near).count_ones() > 40, "{id:x} and {near:x}");
        }
        for bit in (0..60).chain(64..76).chain(80..128) {
            let claim = own.lineage.read_id(id ^ 1 << bit).expect("it is still sealed");
            assert_ne!(claim.topic, TOPIC.get(), "bit {bit}");
        }
    }
}
