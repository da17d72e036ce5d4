//! `Member`: joins a topic's queue in a role, creates an exclusive queue, cancels a consumer, or leaves.

use mortarmq_types::{GroupId, MemberId};

use super::{end_member, join_group, queue};
use crate::command::members::{MemberChange, MemberCommand};
use crate::command::{CreateQueue, JoinGroup, StartPolicy};
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::queue::QUEUE_GROUP;
use crate::settings::SettingsPatch;
use crate::state::queues::lifetime::{Lifetime, Lock};
use crate::state::{MemberTerms, Role, State};

pub(super) fn apply(state: &mut State, command: MemberCommand, effects: &mut Vec<Effect>) -> Result<Outcome, Refusal> {
    let MemberCommand { member, secret_hash, change } = command;
    let find = |name: &str| state.group_of_member(state.topic_by_name(name)?.0, QUEUE_GROUP, member, secret_hash);

    let group = match change {
        MemberChange::Join(name, terms) => match find(&name) {
            Some(group) => group,
            None => join_group::join(state, new_join(state, &name, member, secret_hash)?, terms, effects)?,
        },
        MemberChange::Lock(create) => match find(&create.name) {
            Some(group) => group,
            None => create_locked(state, *create, Lock { member, secret_hash }, effects)?,
        },
        MemberChange::Cancel(name) => {
            if let Some(group) = find(&name) {
                cancel(state, group, member, effects);
            }
            return Ok(Outcome::Done);
        }
        MemberChange::Leave(name, departure) => {
            if let Some(group) = find(&name) {
                end_member::end(state, group, member, departure, effects);
            }
            return Ok(Outcome::Done);
        }
    };
    Ok(Outcome::Joined { group, member })
}

fn new_join(state: &State, name: &str, member: MemberId, secret_hash: u64) -> Result<JoinGroup, Refusal> {
    let (topic, found) = state.topic_by_name(name).ok_or(Refusal::UnknownTopic)?;
    if found.groups.get(QUEUE_GROUP).is_some_and(|id| state.groups[id].members.contains_key(&member)) {
        return Err(Refusal::UnknownMember);
    }

    let group = QUEUE_GROUP.to_owned();
    Ok(JoinGroup {
        topic,
        group,
        settings: SettingsPatch::default(),
        start: StartPolicy::Earliest,
        member,
        secret_hash,
    })
}

fn create_locked(
    state: &mut State,
    create: CreateQueue,
    lock: Lock,
    effects: &mut Vec<Effect>,
) -> Result<GroupId, Refusal> {
    if lock.member == MemberId::ZERO {
        return Err(Refusal::UnknownMember);
    }
    if create.queue.is_exclusive() {
        return Err(Refusal::ExclusiveGroup);
    }

    let name = create.name.clone();
    queue::add(state, CreateQueue { omits_queue: false, ..create })?;
    let (topic, _) = state.topic_by_name(&name).expect("it was just created");
    state.set_lifetime(topic, Lifetime { lock: Some(lock), ..state.topics[&topic].lifetime });

    let group = state.topics[&topic].groups[QUEUE_GROUP];
    let terms = MemberTerms { role: Role::Lock, ..MemberTerms::default() };
    join_group::insert(state, group, lock.member, lock.secret_hash, terms, effects);
    Ok(group)
}

fn cancel(state: &mut State, id: GroupId, member: MemberId, effects: &mut Vec<Effect>) {
    let group = state.group_mut(id).expect("looked up by the caller");
    let found = group.members.get_mut(&member).expect("looked up by the caller");
    if !group.consumers.remove(&(found.joined_at, member)) {
        return;
    }

    found.terms.role = Role::Passive;
    // A later `Deliver` for this member leases nothing, so its messages must go to another.
    effects.push(Effect::GroupProgressed(id));

    let topic = group.topic;
    state.note_consumer_ended(topic);
    super::temporary::delete_if_ended(state, topic, effects);
}
