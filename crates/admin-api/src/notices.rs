//! The lines that the broker words for the log of a task worker.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A change that a declaration has made, or a problem with it that does not stop the worker.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct Notice {
    /// The topic of the task.
    pub topic: String,
    /// How serious it is.
    pub level: NoticeLevel,
    /// The line, without the topic.
    pub text: String,
    /// Set if a limit that the task declares is not in force, so that its jobs could run too often, too early or side by side.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_limit: bool,
}

impl Notice {
    /// A notice that needs no reaction from the worker.
    #[must_use]
    pub fn new(topic: &str, level: NoticeLevel, text: String) -> Self {
        Self { topic: topic.to_owned(), level, text, lacks_limit: false }
    }
}

/// The level at which a worker logs a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NoticeLevel {
    /// The broker follows the code.
    Info,
    /// The result may surprise.
    Warning,
    /// The broker does not follow the code.
    Error,
}
