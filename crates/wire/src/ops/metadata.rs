//! METADATA: lists nodes and topics, and returns handles for the topics.

use bytes::BytesMut;
use mortarmq_types::{Epoch, NodeId, Position, TopicIncarnation};

use crate::decode::Reader;
use crate::encode::FrameWriter;
use crate::faults::{DecodeError, EncodeError};
use crate::list::{List, ListItem};
use crate::op::Op;

/// The request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata<'a> {
    /// The topic names to look up; an empty list requests all topics. Names are not validated, and unknown ones are
    /// omitted from the response.
    pub topics: List<'a, &'a [u8]>,
}

impl<'a> Metadata<'a> {
    /// Decodes the payload.
    ///
    /// # Errors
    /// Fails if a field is missing.
    pub fn decode(payload: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        let count = usize::from(reader.u16("METADATA count")?);
        Ok(Self { topics: List::read(&mut reader, count)? })
    }

    /// Appends the complete frame to `out`.
    ///
    /// # Errors
    /// Fails if there are more than 65535 names, a name exceeds 65535 bytes, or the frame is too large; `out` is
    /// unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut writer = FrameWriter::frame(out, Op::Metadata);
        writer.list16("METADATA count", &self.topics);
        writer.finish()
    }
}

/// The OK result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataOk<'a> {
    /// All nodes of the cluster, the leader first.
    pub nodes: List<'a, MetadataNode<'a>>,
    /// The requested topics that exist.
    pub topics: List<'a, MetadataTopic<'a>>,
    /// The log position that the response is based on.
    pub position: Position,
}

/// A node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataNode<'a> {
    /// The node's ID.
    pub node_id: NodeId,
    /// The node's address for client connections, as `host:port`.
    pub client_address: &'a str,
}

/// A topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataTopic<'a> {
    /// The topic's handle on this connection.
    pub topic_id: u16,
    /// Distinguishes this topic from deleted topics that had the same name.
    pub incarnation: TopicIncarnation,
    /// The topic's name.
    pub name: &'a str,
    /// The number of partitions.
    pub partition_count: u16,
    /// Whether the topic is active or being deleted.
    pub state: TopicState,
    /// The leader epoch in which the topic was created.
    pub created_epoch: Epoch,
    /// The current leader.
    pub leader_id: NodeId,
    /// The current leader epoch.
    pub leader_epoch: Epoch,
}

/// The lifecycle state of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum TopicState {
    /// The topic is in use.
    Active = 0,
    /// The topic is being deleted.
    Deleting = 1,
}

impl<'a> MetadataOk<'a> {
    /// Decodes the result; every item is checked.
    ///
    /// # Errors
    /// Fails if a field is missing, a state is unknown, or a name or address is not UTF-8.
    pub fn decode(result: &'a [u8]) -> Result<Self, DecodeError> {
        Self::read(&mut Reader::new(result))
    }

    /// As [`Self::decode`], with the incarnations of the topics whose partitions are priorities.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_with_priorities(result: &'a [u8]) -> Result<(Self, List<'a, u64>), DecodeError> {
        let mut reader = Reader::new(result);
        let ok = Self::read(&mut reader)?;
        Ok((ok, optional_list(&mut reader, "priority topic count")?))
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let node_count = usize::from(reader.u16("node count")?);
        let nodes = List::read(reader, node_count)?;
        let topic_count = usize::from(reader.u16("topic count")?);
        let topics = List::read(reader, topic_count)?;
        Ok(Self { nodes, topics, position: reader.position()? })
    }

    /// Appends the complete OK frame to `out`.
    ///
    /// # Errors
    /// Fails if there are more than 65535 nodes or topics, or the frame is too large; `out` is unchanged.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        self.encode_with_priorities(&[], out)
    }

    /// As [`Self::encode`], with the incarnations of the topics whose partitions are priorities.
    ///
    /// # Errors
    /// As [`Self::encode`].
    pub fn encode_with_priorities(&self, incarnations: &[u64], out: &mut BytesMut) -> Result<(), EncodeError> {
        let mut writer = FrameWriter::ok(out, Op::Metadata);
        writer.list16("node count", &self.nodes);
        writer.list16("topic count", &self.topics);
        writer.position(self.position);
        if !incarnations.is_empty() {
            writer.list16("priority topic count", &List::from(incarnations));
        }
        writer.finish()
    }
}

impl<'a> ListItem<'a> for MetadataNode<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { node_id: NodeId::new(reader.u16("node_id")?), client_address: reader.text16("client address")? })
    }

    fn write(&self, writer: &mut FrameWriter<'_>) {
        writer.u16(self.node_id.get());
        writer.bytes16("client address size in bytes", self.client_address.as_bytes());
    }
}

impl<'a> ListItem<'a> for MetadataTopic<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            topic_id: reader.u16("topic_id")?,
            incarnation: TopicIncarnation::new(reader.u64("incarnation")?),
            name: reader.text16("name")?,
            partition_count: reader.u16("partition_count")?,
            state: if reader.boolean("state")? { TopicState::Deleting } else { TopicState::Active },
            created_epoch: Epoch::new(reader.u64("created_epoch")?),
            leader_id: NodeId::new(reader.u16("leader node_id")?),
            leader_epoch: Epoch::new(reader.u64("leader_epoch")?),
        })
    }

    fn write(&self, writer: &mut FrameWriter<'_>) {
        writer.u16(self.topic_id);
        writer.u64(self.incarnation.get());
        writer.bytes16("name size in bytes", self.name.as_bytes());
        writer.u16(self.partition_count);
        writer.u8(self.state as u8);
        writer.u64(self.created_epoch.get());
        writer.u16(self.leader_id.get());
        writer.u64(self.leader_epoch.get());
    }
}

/// Reads a list that is empty if the result ends before it.
fn optional_list<'a, T: ListItem<'a>>(
    reader: &mut Reader<'a>,
    field: &'static str,
) -> Result<List<'a, T>, DecodeError> {
    let count = if reader.rest().is_empty() { 0 } else { reader.u16(field)? };
    List::read(reader, count.into())
}
