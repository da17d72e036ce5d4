//! A producer's or subscription's reference to a topic: by name, pinned to one incarnation, with a handle per connection.

use mortarmq_types::TopicIncarnation;
use mortarmq_wire::Outcome;

use crate::errors::ClientError;

#[derive(Debug)]
pub(crate) struct TopicUse {
    pub(crate) name: String,
    /// The incarnation from the first lookup. Sequence numbers are not valid in any other.
    incarnation: Option<TopicIncarnation>,
    handle: Option<u16>,
    /// Whether the handle has been requested on this connection.
    is_asked: bool,
}

impl TopicUse {
    pub(crate) const fn new(name: String) -> Self {
        Self { name, incarnation: None, handle: None, is_asked: false }
    }

    /// The topic's handle on the current connection.
    pub(crate) const fn handle(&self) -> Option<u16> {
        self.handle
    }

    /// Returns the name to look up, unless it was already requested on this connection.
    pub(crate) fn ask(&mut self) -> Option<String> {
        (!std::mem::replace(&mut self.is_asked, true)).then(|| self.name.clone())
    }

    /// Whether this topic is in `topics` and awaits its handle.
    pub(crate) fn is_asked_in(&self, topics: &[String]) -> bool {
        self.is_asked && self.handle.is_none() && topics.contains(&self.name)
    }

    /// Invalidates the handle, so that it is requested again.
    pub(crate) const fn disconnected(&mut self) {
        self.handle = None;
        self.is_asked = false;
    }

    /// Applies the result of a METADATA lookup.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or was deleted since the first lookup.
    pub(crate) fn resolved(&mut self, found: Option<(u16, TopicIncarnation)>) -> Result<(), ClientError> {
        match (found, self.incarnation) {
            (Some((handle, found)), known) if known.is_none_or(|known| known == found) => {
                self.incarnation = Some(found);
                self.handle = Some(handle);
                Ok(())
            }
            (None, None) => Err(ClientError::unknown_topic(&self.name)),
            (Some(_), _) | (None, Some(_)) => {
                Err(ClientError::TopicGone { topic: self.name.clone(), outcome: Outcome::Refused })
            }
        }
    }
}
