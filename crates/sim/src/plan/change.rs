//! The kinds of configuration change that an operator makes.

/// A change of the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Change {
    /// Changes a topic's settings by name, or together with its queue's through the catalog.
    ChangeTopic,
    /// Adds partitions to a topic.
    AddPartitions,
    /// Changes a group's settings.
    ChangeGroup,
    /// Receives from the topic's scratch group, which creates it. Histories do not include that group.
    CreateGroup,
    /// Deletes the topic's scratch group, with its leases and waiting receives.
    DeleteGroup,
    /// Creates or deletes a user.
    ChangeUser,
    /// Pauses a group.
    PauseGroup,
    /// Resumes the group that a pause with the same seed chooses.
    ResumeGroup,
    /// Sets a group's rate and lease limit.
    LimitGroup,
    /// Sets a group's fairness, its limits per key and `keep_latest`.
    LimitKeys,
    /// Sets two recurring schedules, or first creates their own topic.
    SetSchedules,
    /// Changes the order or shortens the leases of a topic's second group, `keep_settled`, or the defaults. Needs `probes`.
    ChangeRules,
}

impl Change {
    /// The changes that only some plans have.
    pub const OPTIONAL: [Self; 6] =
        [Self::ChangeRules, Self::SetSchedules, Self::PauseGroup, Self::ResumeGroup, Self::LimitGroup, Self::LimitKeys];

    /// Every other change.
    pub const ALL: [Self; 6] = [
        Self::ChangeTopic,
        Self::AddPartitions,
        Self::ChangeGroup,
        Self::CreateGroup,
        Self::DeleteGroup,
        Self::ChangeUser,
    ];

    /// The change's keyword in a schedule.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }
}
