//! `Member`: joins a topic's queue in a role, creates an exclusive queue, cancels a consumer, or leaves.

use mortarmq_types::{MemberId, PathId};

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
    let find = |name: &str| state.path_of_member(state.topic_by_name(name)?.0, QUEUE_GROUP, member, secret_hash);

    let path = match change {
        MemberChange::Join(name, terms) => match find(&name) {
            Some(path) => path,
            None => join_group::join(state, new_join(state, &name, member, secret_hash)?, terms, effects)?,
        },
        MemberChange::Lock(create) => match find(&create.name) {
            Some(path) => path,
            None => create_locked(state, *create, Lock { member, secret_hash }, effects)?,
        },
        MemberChange::Cancel(name) => {
            if let Some(path) = find(&name) {
                cancel(state, path, member, effects);
            }
            return Ok(Outcome::Done);
        }
        MemberChange::Leave(name, departure) => {
            if let Some(path) = find(&name) {
                end_member::end(state, path, member, departure, effects);
            }
            return Ok(Outcome::Done);
        }
    };
    Ok(Outcome::Joined { path, member })
}

fn new_join(state: &State, name: &str, member: MemberId, secret_hash: u64) -> Result<JoinGroup, Refusal> {
    let (topic, found) = state.topic_by_name(name).ok_or(Refusal::UnknownTopic)?;
    if found.paths.get(QUEUE_GROUP).is_some_and(|id| state.paths[id].members.contains_key(&member)) {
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
) -> Result<PathId, Refusal> {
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

    let path = state.topics[&topic].paths[QUEUE_GROUP];
    let terms = MemberTerms { role: Role::Lock, ..MemberTerms::default() };
    join_group::insert(state, path, lock.member, lock.secret_hash, terms, effects);
    Ok(path)
}

fn cancel(state: &mut State, id: PathId, member: MemberId, effects: &mut Vec<Effect>) {
    let path = state.path_mut(id).expect("looked up by the caller");
    let found = path.members.get_mut(&member).expect("looked up by the caller");
    if !path.consumers.remove(&(found.joined_at, member)) {
        return;
    }

    found.terms.role = Role::Passive;
    // A later `Deliver` for this member leases nothing, so its messages must go to another.
    effects.push(Effect::PathMoved(id));

    let topic = path.topic;
    state.note_consumer_ended(topic);
    super::temporary::delete_if_ended(state, topic, effects);
}
