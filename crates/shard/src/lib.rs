//! The replicated state machine of one shard: topics, partitions, producer windows, consumer groups and their deliveries.
//!
//! The crate is independent of Raft, disks and sockets. [`Shard::apply`] is a pure function of the state and one committed batch:
//! no clock, randomness, I/O or node configuration. It returns one [`Outcome`] per command and [`Effect`]s for the driver to run.
//!
//! Reading order: [`command`] (inputs), [`state`] (data and invariants), [`mod@apply`] (one file per command), [`outcome`] and
//! [`effect`] (outputs), [`dead_letter`] (dead-letter headers), `snapshot` (checkpoint format), [`record`] (message format),
//! [`ledger`] and [`link_event`] (history for traces), [`catalog`] (owners, schemas and users), [`profile`] and [`move_task`]
//! (the parts of a queue that SQS clients need), [`exchange`] (routing), [`family`] (moves between shards),
//! [`nodes`] (the node table), [`placement`] (the shards and their topics), [`overview`] (what other nodes mirror),
//! [`job_ids`], [`lineage`] (identifiers across restores), [`rule`] (behavior that depends on the apply version).

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod apply;
pub mod catalog;
pub mod command;
pub mod dead_letter;
pub mod deaths;
pub mod declaration;
pub mod defaults;
pub mod effect;
pub mod exchange;
pub mod family;
pub mod forwarding;
pub mod idempotency;
pub mod job_ids;
pub mod ledger;
pub mod lineage;
pub mod link_event;
pub mod message_pack;
pub mod metadata;
pub mod move_task;
pub mod names;
pub mod nodes;
pub mod outcome;
pub mod overview;
pub mod parents;
pub mod placement;
pub mod producer;
pub mod profile;
pub mod queue;
pub mod record;
pub mod recurring;
pub mod restore;
pub mod retention;
pub mod rule;
pub mod schedule;
pub mod settings;
pub mod snapshot;
pub mod state;
pub mod uniqueness;

pub use apply::{Applied, Shard};
pub use catalog::{Catalog, Listing, StoredUser};
pub use command::members::{DeleteIf, Departure};
pub use command::{
    BatchBuilder, BatchTime, ChangeGroup, ChangeJob, ChangeQueue, ChangeTopic, ChangeUser, Command, CommandError,
    CreateGroup, CreateQueue, DeadLetter, DropDead, EndMoveTask, Feed, Grant, IndexRange, JobAction, JoinGroup,
    LeaseStyle, MoveTaskMessage, MoveTaskPage, NewLink, NextSchema, PublishExtras, PublishRun, PublishRunBuilder,
    RecordSizes, Redrive, SeekTarget, SettleItem, SettleKind, StartMoveTask, StartPolicy, Take, Times, Trim,
    UserChange,
};
pub use command::{ExchangeCommand, NewRoute, Route};
pub use dead_letter::{Envelope, Forwarded};
pub use defaults::{APPLY_VERSION_MAX, APPLY_VERSION_MIN, DefaultKey, Defaults, DefaultsPatch};
pub use effect::{
    AppendEffect, CopyEffect, DeliverEffect, Effect, FeedEffect, LedgerEffect, LinkEffect, MessageLocation, PlacedCopy,
};
pub use exchange::{ExchangeError, RouteResult, Routed};
pub use idempotency::IdempotencyKey;
pub use mortarmq_delivery::DropReason;
pub use move_task::{MOVED_AT_HEADER, MoveTask, MoveTaskFault, MoveTaskStatus};
pub use nodes::{NodeAddresses, NodeRow, NodeStatus, NodeTable};
pub use outcome::{DeadLetterCode, JobCode, LinkError, Outcome, Published, Refusal, SettleCode};
pub use overview::Overview;
pub use placement::Placement;
pub use profile::Profile;
pub use retention::Retention;
pub use rule::Rule;
pub use schedule::Schedule;
pub use settings::{GroupSettings, Preset, Setting, SettingError, SettingsPatch, TopicSettings};
pub use snapshot::{SnapshotError, StateSnapshot};
pub use state::assignment::{Assignment, Notice, NoticeKind};
pub use state::groups::Gone;
pub use state::links::Link;
pub use state::{Group, MemberTerms, Role, State, Topic};
