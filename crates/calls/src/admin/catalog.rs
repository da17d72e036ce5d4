//! The changes of the catalog, which [`operations::Catalog`](super::operations::Catalog) carries.

use mortarmq_shard::command::ExchangeCommand;
use mortarmq_shard::{ChangeUser, EndMoveTask, NewLink, NextSchema, Profile, StartMoveTask};
use mortarmq_types::TopicIncarnation;
use serde::{Deserialize, Serialize};

use crate::ScheduleChange;
use serde_json::{Map, Value};

/// A change of topics, groups, links, move tasks or users. It names a topic by incarnation, because the caller was authorized for that one.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum CatalogChange {
    /// Creates a topic with its queue, the group `default`.
    CreateTopic {
        /// The topic's name, which must be free.
        name: String,
        /// Topic settings. Group settings among them also apply to the queue.
        settings: Settings,
        /// Settings of the queue alone.
        queue: Settings,
        /// Whether to leave the queue to its first consumer.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        omits_queue: bool,
        /// Whether it is to receive routes, and should therefore start where new exchanges do.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_routed: bool,
        /// The name of the creator, if credentials are required.
        owner: Option<String>,
        /// The first schema, already compiled successfully.
        schema: Option<String>,
        /// The link that makes it a child.
        link: Option<NewLink>,
        profile: Option<Box<Profile>>,
    },
    /// Changes a topic's settings, its queue, its schema and its profile atomically.
    ChangeTopic {
        topic: TopicIncarnation,
        /// Topic settings.
        settings: Settings,
        /// Settings of the queue.
        queue: Settings,
        /// The next schema, already found to be compatible.
        schema: Option<NextSchema>,
        /// The next profile.
        profile: Option<Box<Profile>>,
    },
    /// Deletes a topic.
    DeleteTopic {
        topic: TopicIncarnation,
        /// Its name, for the error if it is gone.
        name: String,
    },
    /// Uses a queue that may be locked. A purge or deletion counts the ready messages as dropped.
    Queue {
        /// The secret of the connection, as in a [`crate::MemberRequest`].
        secret: u64,
        operation: crate::QueueOperation,
    },
    /// Transfers a topic.
    SetOwner {
        topic: TopicIncarnation,
        /// The name of a user or token; empty for none.
        owner: String,
    },
    /// Creates a group, or checks that it has the given settings.
    CreateGroup {
        topic: TopicIncarnation,
        group: String,
        /// Its settings and `start`, as in the options of a SUB.
        options: Settings,
    },
    /// Links a child to a parent. The response describes the parent.
    Attach {
        child: TopicIncarnation,
        /// The parent and the terms.
        link: NewLink,
    },
    /// Ends a link. The response counts the messages that were not copied yet as dropped.
    Detach { parent: TopicIncarnation, child: TopicIncarnation },
    /// Creates or deletes an exchange or a binding.
    Exchange(Box<ExchangeCommand>),
    /// Creates, changes or deletes a user.
    User(ChangeUser),
    /// Changes a schedule.
    Schedule {
        topic: TopicIncarnation,
        /// The schedule's name.
        name: String,
        change: ScheduleChange,
    },
    /// Starts a move task. Its id is the commit index of the response.
    #[serde(rename = "StartMove")]
    StartMoveTask(StartMoveTask),
    /// Ends a move task. The response counts the messages that it moved as dropped.
    #[serde(rename = "EndMove")]
    EndMoveTask(EndMoveTask),
}

/// Unvalidated settings. The node checks the keys and ranges.
pub type Settings = Map<String, Value>;
