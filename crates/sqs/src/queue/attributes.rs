//! The names of queue attributes, and their current values.
//!
//! Attributes that the broker enforces are settings of the topic or its group. The others are texts in the topic's profile.

use mortarmq_calls::QueueView;
use mortarmq_shard::Profile;

use super::redrive::RedrivePolicy;
use crate::api::Api;
use crate::error::{Code, Error};
use crate::names::is_fifo;
use crate::text::quoted;

/// The name of a queue attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantArray)]
pub(crate) enum Name {
    QueueArn,
    ApproximateNumberOfMessages,
    ApproximateNumberOfMessagesNotVisible,
    ApproximateNumberOfMessagesDelayed,
    CreatedTimestamp,
    LastModifiedTimestamp,
    VisibilityTimeout,
    MaximumMessageSize,
    MessageRetentionPeriod,
    DelaySeconds,
    ReceiveMessageWaitTimeSeconds,
    Policy,
    RedrivePolicy,
    RedriveAllowPolicy,
    KmsMasterKeyId,
    KmsDataKeyReusePeriodSeconds,
    SqsManagedSseEnabled,
    FifoQueue,
    ContentBasedDeduplication,
    DeduplicationScope,
    FifoThroughputLimit,
}

impl Name {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        text.parse().map_err(|_| Error::new(Code::InvalidAttributeName, format!("unknown attribute {}", quoted(text))))
    }

    pub(crate) fn as_str(self) -> &'static str {
        self.into()
    }

    pub(crate) const fn is_fifo_only(self) -> bool {
        matches!(
            self,
            Self::FifoQueue | Self::ContentBasedDeduplication | Self::DeduplicationScope | Self::FifoThroughputLimit
        )
    }

    /// The attribute's text in a profile, if it has been set.
    pub(crate) fn stored(self, profile: &Profile) -> Option<&str> {
        profile.attributes.get(self.as_str()).map(String::as_str)
    }

    /// The attribute's number in a profile, if it has been set.
    pub(crate) fn stored_number(self, profile: &Profile) -> Option<u32> {
        self.stored(profile)?.parse().ok()
    }

    /// The attribute's value, as a client reads it; `None` if it is absent.
    pub(crate) fn value(self, api: &Api, queue: &str, view: &QueueView) -> Option<String> {
        let stored = self.stored(&view.profile);
        let stored_or = |default| stored.unwrap_or(default).to_owned();

        Some(match self {
            _ if self.is_fifo_only() && !is_fifo(queue) => return None,
            Self::QueueArn => api.arn(queue),
            Self::ApproximateNumberOfMessages => view.visible.to_string(),
            Self::ApproximateNumberOfMessagesNotVisible => view.hidden.to_string(),
            Self::ApproximateNumberOfMessagesDelayed => view.delayed.to_string(),
            Self::CreatedTimestamp => (view.created_at.get() / 1000).to_string(),
            Self::LastModifiedTimestamp => (view.profile.changed_at.max(view.created_at).get() / 1000).to_string(),
            // The profile has this attribute only if it is 0, which `lease_ms` cannot be.
            Self::VisibilityTimeout => stored.map_or_else(|| (view.lease_ms / 1000).to_string(), str::to_owned),
            Self::MaximumMessageSize => view.max_message_bytes.to_string(),
            Self::MessageRetentionPeriod => (view.retention_ms / 1000).to_string(),
            Self::DelaySeconds | Self::ReceiveMessageWaitTimeSeconds => stored_or("0"),
            Self::RedrivePolicy => {
                let target = view.profile.dead_letter_topic.clone()?;
                RedrivePolicy { target, max_receive_count: view.max_attempts }.to_json(api)
            }
            Self::Policy | Self::RedriveAllowPolicy => stored?.to_owned(),
            // No queue is encrypted, whatever its profile says.
            Self::KmsMasterKeyId => return None,
            Self::SqsManagedSseEnabled => "false".to_owned(),
            Self::KmsDataKeyReusePeriodSeconds => stored.filter(|period| *period != KEY_REUSE_DEFAULT_S)?.to_owned(),
            Self::FifoQueue => stored_or("true"),
            Self::ContentBasedDeduplication => stored_or("false"),
            Self::DeduplicationScope => stored_or("queue"),
            Self::FifoThroughputLimit => stored_or("perQueue"),
        })
    }
}

/// The default of `KmsDataKeyReusePeriodSeconds`. A queue without a KMS key does not report it.
pub(super) const KEY_REUSE_DEFAULT_S: &str = "300";
