//! The replicated state machine of one shard: topics, partitions, producer windows, paths and their deliveries.
//!
//! It knows nothing of Raft, disks or sockets. [`Shard::apply`] is a pure function of the state and one committed batch:
//! no clock, no randomness, no I/O, no node configuration. It answers with one [`Outcome`] per command and a list of
//! [`Effect`]s for the driver to carry out.
//!
//! Reading order: [`command`] (what may change), [`state`] (what there is), [`mod@apply`] (one file per command),
//! [`outcome`] and [`effect`] (what comes out), [`dead_letter`] (what is added to a dead message), [`mod@image`] (what a checkpoint keeps), [`record`] (the bytes of a message), [`ledger`] (what a trace reads).

pub mod apply;
pub mod command;
pub mod dead_letter;
pub mod defaults;
pub mod effect;
pub mod idempotency;
pub mod ledger;
pub mod names;
pub mod outcome;
pub mod producer;
pub mod record;
pub mod retention;
pub mod schedule;
pub mod settings;
pub mod snapshot;
pub mod state;

pub use apply::{Applied, Shard};
pub use command::{
    BatchBuilder, BatchTime, ChangeGroup, ChangeTopic, Command, CommandError, DeadLetter, DropDead, Grant, IndexRange,
    JoinGroup, PublishExtras, PublishRun, PublishRunBuilder, Redrive, SeekTarget, SettleItem, SettleKind, StartPolicy,
    Times, Trim,
};
pub use dead_letter::Envelope;
pub use defaults::{APPLY_VERSION_MAX, DefaultKey, Defaults, DefaultsPatch};
pub use effect::{AppendEffect, CopyEffect, DeliverEffect, Effect, LedgerEffect, MessageLocation};
pub use idempotency::IdempotencyKey;
pub use outcome::{DeadLetterCode, Outcome, Published, Refusal, SettleCode};
pub use retention::Retention;
pub use schedule::Schedule;
pub use settings::{GroupSettings, Setting, SettingError, SettingsPatch, TopicSettings};
pub use snapshot::{SnapshotError, StateSnapshot};
pub use state::paths::Gone;
pub use state::{Path, State, Topic};
