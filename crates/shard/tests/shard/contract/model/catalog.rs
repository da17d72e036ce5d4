//! Model of the catalog: topics with a queue, an owner and schemas, and users. The histories stay far below its limits.

use super::changes::group_change_refusals;
use super::groups::obligations;
use super::profiles::profile_refusal;
use super::{Model, Seen, Topic, Verdict};
use mortarmq_shard::{
    ChangeQueue, ChangeUser, CreateQueue, GroupSettings, LinkError, Outcome, Preset, Refusal, Setting, SettingsPatch,
    StartPolicy, StoredUser, UserChange,
};
use mortarmq_types::TopicIncarnation;

impl Model {
    pub(super) fn create_queue(&mut self, create: &CreateQueue, seen: &Seen<'_>) -> Verdict {
        if let Some(refusal) = self.name_refusal(&create.name) {
            return seen.expect(&Outcome::Refused(refusal));
        }
        if self.topic_named(&create.name).is_some() {
            self.reach("queue whose name is taken");
            return seen.expect(&Outcome::Refused(Refusal::TopicExists));
        }
        let mut given = create.settings.clone();
        if let Some(link) = create.link {
            let reasons = self.link_refusals(link, create.schema.as_slice());
            if !reasons.is_empty() {
                return self.refuse_link(seen, &reasons);
            }
            let inherits = given.get(Setting::Partitions).is_none();
            self.reach(if inherits { "child that inherits its partition count" } else { "topic created as a child" });
            if inherits {
                given.add(Setting::MaxPriority, self.topics[&link.parent].settings.get(Setting::MaxPriority));
            }
            given.add(Setting::Partitions, self.topics[&link.parent].partitions.len() as u64);
        }
        if let Some(refusal) = profile_refusal(create.profile.as_deref(), 0) {
            return seen.expect(&Outcome::Refused(refusal));
        }
        let settings = self.defaults().new_topic(Preset::Simple, &given);
        let partitions = u16::try_from(settings.get(Setting::Partitions)).expect("small");
        let (owner, schemas) = (create.owner.clone(), create.schema.iter().cloned().collect());
        let topic = self.add_topic(Topic { owner, schemas, ..Topic::new(create.name.clone(), settings) });
        // The topic's group settings also configure the queue, which has no attempt limit unless the request sets one.
        let inherits = self.defaults().apply_version >= 3;
        if !create.omits_queue {
            self.add_queue(topic, |setting| {
                if inherits && setting != Setting::ExpireIdleMs {
                    return create.queue.get(setting);
                }
                let unlimited = (setting == Setting::MaxAttempts).then_some(0);
                create.queue.get(setting).or(create.settings.get(setting)).or(unlimited)
            });
        }
        create.profile.iter().for_each(|profile| self.set_profile(topic, profile, true));
        create.link.into_iter().for_each(|link| self.add_link(topic, link));
        self.reach("topic created with its queue");
        seen.expect(&Outcome::TopicDeclared { topic, partitions, existed: false })
    }

    pub(super) fn change_queue(&mut self, change: &ChangeQueue, seen: &Seen<'_>) -> Verdict {
        let Some(topic) = self.topics.get(&change.topic) else {
            return seen.expect(&Outcome::Refused(Refusal::UnknownTopic));
        };
        let queue = self.group_of(change.topic, QUEUE);
        let mut reasons = self.change_refusals(change.topic, &change.settings);
        if queue.is_some() {
            reasons.extend(group_change_refusals(topic, QUEUE, &change.queue));
        }
        let current = topic.schema_version();
        let stale = change.schema.as_ref().map(|schema| schema.base_version).filter(|found| *found != current);
        reasons.extend(stale.map(|found| Refusal::SchemaVersion { found, current }));
        if change.schema.is_some() && topic.holds_dead_letters() {
            reasons.push(Refusal::DeadLetterTopic);
        }
        if change.schema.is_some() && self.link_to(change.topic).is_some() {
            reasons.push(LinkError::SchemaOfChild.into());
        }
        let has_bound_child = self.links_from(change.topic).any(|link| self.is_bound(link.child));
        if change.schema.is_some() && (self.is_bound(change.topic) || has_bound_child) {
            reasons.push(LinkError::Bound.into());
        }
        reasons.extend(profile_refusal(change.profile.as_deref(), topic.profile.version));
        if !reasons.is_empty() {
            self.reach(if stale.is_some() { "schema based on another version" } else { "queue change rejected" });
            return self.refuse_link(seen, &reasons);
        }
        match queue {
            _ if change.queue.values.is_empty() => {}
            Some(group) => {
                self.set_group_settings(group, &change.queue);
                self.reach("queue changed");
            }
            None => {
                self.add_queue(change.topic, |setting| change.queue.get(setting));
                self.reach("missing queue created by a change");
            }
        }
        self.set_topic_settings(change.topic, &change.settings);
        if let Some(schema) = &change.schema {
            self.topics.get_mut(&change.topic).expect("looked up above").schemas.push(schema.document.clone());
            for child in self.links_from(change.topic).map(|link| link.child).collect::<Vec<_>>() {
                self.topics.get_mut(&child).expect("it is linked").schemas.push(schema.document.clone());
                self.reach("schema change that reaches a child");
            }
            self.reach(if current == 0 { "first schema added by a change" } else { "later schema version" });
        }
        let has_settings = !(change.settings.values.is_empty() && change.queue.values.is_empty());
        change.profile.iter().for_each(|profile| self.set_profile(change.topic, profile, has_settings));
        seen.expect(&Outcome::Changed)
    }

    /// Creates a queue. Before apply version 3, it has defaults of its own where the topic has the built-in value.
    pub(super) fn add_queue(&mut self, id: TopicIncarnation, given: impl Fn(Setting) -> Option<u64>) {
        let topic = &self.topics[&id];
        let is_built_in = |setting: Setting| topic.settings.get(setting) == setting.default_value();
        let backoff = [Setting::RetryBackoffBaseMs, Setting::RetryBackoffMaxMs];
        let backs_off = backoff.into_iter().any(|setting| given(setting).is_some() || !is_built_in(setting));
        let default = |setting: Setting| match setting {
            Setting::RetryBackoffBaseMs | Setting::RetryBackoffMaxMs if !backs_off => 0,
            Setting::Order | Setting::ExpireIdleMs => 0,
            Setting::MaxAckedAhead | Setting::MaxInFlight if is_built_in(setting) => 1024,
            _ => topic.settings.get(setting),
        };
        let settings = if self.defaults().apply_version >= 3 {
            let values = Setting::ALL.iter().filter_map(|it| Some((*it, given(*it)?))).collect();
            self.defaults().new_group(&topic.settings, QUEUE, &SettingsPatch::of(values))
        } else {
            let values = Setting::ALL.iter().map(|it| (*it, given(*it).unwrap_or_else(|| default(*it)))).collect();
            GroupSettings::new(&topic.settings, &SettingsPatch::of(values))
        };
        let partitions = obligations(topic, &StartPolicy::Earliest);
        self.add_group(id, QUEUE.to_owned(), settings, partitions);
    }

    pub(super) fn change_user(&mut self, ChangeUser { name, change }: &ChangeUser, seen: &Seen<'_>) -> Verdict {
        let now = self.wall;
        let (what, outcome) = match (change.clone(), self.users.get_mut(name)) {
            (UserChange::Create { .. }, Some(_)) => ("user whose name is taken", Outcome::Refused(Refusal::UserExists)),
            (UserChange::Create { hash, grants }, None) => {
                self.users.insert(name.clone(), StoredUser { hash, grants, created_at: now, updated_at: now });
                ("user created", Outcome::Changed)
            }
            (_, None) => ("change of an unknown user", Outcome::Refused(Refusal::UnknownUser)),
            (UserChange::Password(hash), Some(user)) => {
                (user.hash, user.updated_at) = (hash, now);
                ("password changed", Outcome::Changed)
            }
            (UserChange::Grants(grants), Some(user)) => {
                (user.grants, user.updated_at) = (grants, now);
                ("grants changed", Outcome::Changed)
            }
            (UserChange::Delete, Some(_)) => {
                self.users.remove(name);
                ("user deleted", Outcome::Changed)
            }
        };
        self.reach(what);
        seen.expect(&outcome)
    }
}

impl Topic {
    /// The current schema version; 0 without a schema.
    pub(crate) fn schema_version(&self) -> u32 {
        u32::try_from(self.schemas.len()).expect("few")
    }
}

const QUEUE: &str = "default";
