//! Reads everything that a node serves about its messages, one message at a time.

use std::collections::BTreeMap;

use mortarmq_node::{Query, QueryResponse};
use mortarmq_types::{Partition, Seq};

use crate::support::{CONNECTION, Crashed, Rig, subscribe};

/// A message: its topic's name, partition and sequence.
pub(crate) type MessageId = (String, u16, u64);

/// The results of reading everything: each response as text, or its error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Served {
    pub(crate) peeks: BTreeMap<MessageId, Result<String, String>>,
    /// Traces, without the fields that come from the record.
    pub(crate) traces: BTreeMap<MessageId, Result<String, String>>,
    /// The trace fields that come from the record.
    pub(crate) stored: BTreeMap<MessageId, Result<String, String>>,
    /// Deliveries to a new group.
    pub(crate) deliveries: BTreeMap<MessageId, String>,
    pub(crate) counters: String,
}

impl Served {
    /// The errors of the failed reads.
    pub(crate) fn failures(&self) -> Vec<&String> {
        let reads = self.peeks.values().chain(self.traces.values()).chain(self.stored.values());
        reads.filter_map(|read| read.as_ref().err()).collect()
    }

    /// Asserts that everything served matches what `intact` served.
    pub(crate) fn assert_subset_of(&self, intact: &Self, story: &dyn Fn() -> String) {
        assert_eq!(self.counters, intact.counters, "{}: P9", story());
        assert_eq!(self.peeks.len(), intact.peeks.len(), "{}: a message is gone unnoticed", story());
        assert_eq!(self.traces.len(), intact.traces.len(), "{}: a life is gone unnoticed", story());
        let of_records = (&self.stored, &intact.stored);
        for (reads, expected) in [(&self.peeks, &intact.peeks), (&self.traces, &intact.traces), of_records] {
            for (position, read) in reads {
                assert!(
                    read.is_err() || read == &expected[position],
                    "{}: P11: {position:?} served {read:?}, not {:?}",
                    story(),
                    expected[position]
                );
            }
        }
        for (position, delivery) in &self.deliveries {
            assert_eq!(Some(delivery), intact.deliveries.get(position), "{}: P11: {position:?} delivered", story());
        }
    }
}

/// Peeks at and traces every message.
pub(crate) fn inspect(rig: &mut Rig) -> Result<Served, Crashed> {
    let mut served = Served::default();
    let topics: Vec<(String, Vec<u64>)> = rig
        .node
        .shard()
        .state()
        .topics
        .values()
        .map(|topic| (topic.name.clone(), topic.partitions.iter().map(|partition| partition.last_seq.get()).collect()))
        .collect();
    for (topic, partitions) in topics {
        for (number, last) in partitions.into_iter().enumerate() {
            let number = u16::try_from(number).expect("few");
            let partition = Partition::new(number);
            for seq in 1..=last {
                let position = (topic.clone(), number, seq);
                let peek = Query::Peek { topic: topic.clone(), partition, from: Seq::new(seq), max: 1 };
                served.peeks.insert(position.clone(), peeked(rig, peek, seq)?);
                let trace = Query::Trace { topic: topic.clone(), partition, seq: Seq::new(seq) };
                let history = match rig.query(trace)?.result {
                    Ok(QueryResponse::Trace(view)) => {
                        let (stored, others) = view.events.split_first().expect("it was stored");
                        let unreadable = stored.detail.strip_prefix("unreadable: ").map(str::to_owned);
                        served
                            .stored
                            .insert(position.clone(), unreadable.map_or_else(|| Ok(format!("{stored:?}")), Err));
                        Ok(format!("{others:?}"))
                    }
                    Ok(other) => panic!("a trace is answered with a life, not {other:?}"),
                    Err(failure) => Err(failure.message),
                };
                served.traces.insert(position, history);
            }
        }
    }
    served.counters = match rig.query(Query::Balance { topic: None })?.result {
        Ok(QueryResponse::Balance(view)) => format!("{view:?}"),
        other => panic!("the books are told, not {other:?}"),
    };
    Ok(served)
}

fn peeked(rig: &mut Rig, peek: Query, seq: u64) -> Result<Result<String, String>, Crashed> {
    Ok(match rig.query(peek)?.result {
        Ok(QueryResponse::Peek(view)) => match &view.messages[..] {
            [message] if message.sequence == seq => Ok(format!("{message:?}")),
            other => panic!("P11: {seq} was asked for, and silently came {other:?}"),
        },
        Ok(other) => panic!("a peek is answered with messages, not {other:?}"),
        Err(failure) => Err(failure.message),
    })
}

/// Delivers every message to a new group.
pub(crate) fn deliver(rig: &mut Rig, served: &mut Served) -> Result<(), Crashed> {
    rig.connect(CONNECTION);
    let topics: Vec<_> = rig.node.shard().state().topics.iter().map(|(id, topic)| (*id, topic.name.clone())).collect();
    for (number, (topic, name)) in topics.into_iter().enumerate() {
        let subscription = u16::try_from(number).expect("few") + 7;
        rig.request(CONNECTION, vec![subscribe(topic, "everything", subscription, 700 + number as u64, 1000)])?;
        for delivery in rig.take_deliveries() {
            let position = (name.clone(), delivery.partition.get(), delivery.seq.get());
            let text = format!("{} {:?}", delivery.published_at, delivery.record);
            assert!(served.deliveries.insert(position, text).is_none(), "each message once");
        }
    }
    Ok(())
}
