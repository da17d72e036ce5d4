//! Per-connection handles: small integers that identify topics.

use mortarmq_types::TopicIncarnation;
use std::collections::BTreeMap;

/// One connection's handle table. A handle refers to the same topic incarnation for the lifetime of the connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handles {
    by_topic: BTreeMap<TopicIncarnation, u16>,
    topics: Vec<TopicIncarnation>,
}

impl Handles {
    /// Returns a topic's handle, assigning one if needed. `None` if the handles are exhausted.
    pub(crate) fn handle_of(&mut self, topic: TopicIncarnation) -> Option<u16> {
        if let Some(handle) = self.by_topic.get(&topic) {
            return Some(*handle);
        }
        let handle = u16::try_from(self.topics.len() + 1).ok()?;
        self.topics.push(topic);
        self.by_topic.insert(topic, handle);
        Some(handle)
    }

    /// The topic of a handle.
    pub(crate) fn topic(&self, handle: u16) -> Option<TopicIncarnation> {
        self.topics.get(usize::from(handle).checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::Handles;
    use mortarmq_types::TopicIncarnation;

    #[test]
    fn handle_is_bound_to_one_incarnation() {
        let mut handles = Handles::default();
        let (first, second) = (TopicIncarnation::new(9), TopicIncarnation::new(4));
        assert_eq!(handles.handle_of(first), Some(1));
        assert_eq!(handles.handle_of(second), Some(2));
        assert_eq!(handles.handle_of(first), Some(1));
        assert_eq!((handles.topic(2), handles.topic(3), handles.topic(0)), (Some(second), None, None));
    }
}
