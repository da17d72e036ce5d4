//! Joining a group: a subscribe request becomes a command, and its outcome opens a session.

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, Subscribe};
use mortarmq_shard::{Command, CreateGroup, JoinGroup, Outcome, Refusal, Setting, SettingsPatch, StartPolicy};
use mortarmq_types::{GroupId, MemberId, Mutant};
use mortarmq_wire::ErrorCode;

use crate::api::address::ReplySlot;
use crate::api::config::Now;
use crate::api::options;
use crate::api::options::GroupOptions;
use crate::api::reply::Response;
use crate::base::Base;
use crate::consume::Consumers;
use crate::consume::resume::{resumable, secret_hash};
use crate::consume::sessions::Session;
use crate::engine::Engine;
use crate::write::waiter::{NewSession, WaiterKind};

impl Consumers {
    pub(crate) fn add_subscribe(&mut self, engine: &mut Engine, now: Now, to: ReplySlot, subscribe: Subscribe) {
        let GroupOptions { settings, start, resume, joins } =
            match options::group(&subscribe.options, subscribe.is_exclusive) {
                Ok(read) => read,
                Err(failure) => return engine.respond(to, Err(failure)),
            };
        if let Some(resume) = resume {
            return self.add_resume(engine, now, to, subscribe, resume);
        }
        let names_none = matches!(&subscribe.start, StartPolicy::At(positions) if positions.is_empty());
        if start.is_none() && names_none {
            let text = "start_policy 2 requires sequences: add \"start\": {\"PARTITION\": SEQUENCE} to the options";
            return engine.respond(to, Err(Failure::new(ErrorCode::InvalidTopic, text)));
        }
        let join = JoinGroup {
            topic: subscribe.topic,
            group: subscribe.group,
            settings,
            start: start.unwrap_or(subscribe.start),
            member: subscribe.member,
            secret_hash: secret_hash(subscribe.secret),
        };
        let session = NewSession {
            subscription: subscribe.subscription,
            secret: subscribe.secret,
            credit_messages: subscribe.credit_messages,
            credit_bytes: subscribe.credit_bytes,
            resumed: None,
            declared: (!joins).then(|| Box::new(join.settings.clone())),
        };
        let command = if joins {
            Command::JoinGroup(join)
        } else {
            let JoinGroup { topic, group, settings, start, .. } = join;
            Command::CreateGroup(CreateGroup { topic, group, settings, start })
        };
        match engine.base.check_apply_version(&command) {
            Ok(()) => engine.writes.add_command(&command, WaiterKind::Join { to, session, replaces: None }),
            Err(failure) => engine.respond(to, Err(failure)),
        }
    }

    pub(crate) fn open_session(
        &mut self,
        engine: &mut Engine,
        now: Now,
        to: ReplySlot,
        wanted: &NewSession,
        outcome: Outcome,
    ) -> Result<Response, Failure> {
        let (group, member) = match outcome {
            Outcome::Joined { group, member } => (group, member),
            Outcome::GroupDeclared { group, existed } => {
                if existed {
                    let settings =
                        wanted.declared.clone().expect("only a request that does not join proposes CreateGroup");
                    compare_group(&engine.base, group, *settings)?;
                }
                // No member has this id, so no session opens.
                (group, MemberId::ZERO)
            }
            Outcome::Refused(refusal) => return Err(failure(&refusal)),
            other => unreachable!("a join ends in Joined or Refused, not {other:?}"),
        };
        // The batch that created or resumed the member may also have ended it or deleted its topic. Then no session is needed.
        let found = engine.base.state().groups.get(&group).filter(|found| found.members.contains_key(&member));
        let assignment = found.and_then(|found| found.assignment.as_ref());
        let epochs = assignment.map_or((0, 0), |found| (found.membership_epoch, found.assignment_epoch));
        let resumable = found.and_then(|found| resumable(found, member, wanted.resumed.as_deref()));
        let response = Response::Subscribed {
            subscription: wanted.subscription,
            member,
            secret: wanted.secret,
            epochs,
            resumable,
        };
        let Some(settings) = found.map(|found| found.settings.clone()) else { return Ok(response) };
        if wanted.resumed.is_some() {
            self.end_subscription(engine, (group, member));
        }
        let is_open = engine.connections.subscribe(to.address, wanted.subscription, (group, member));
        let destination = is_open.then_some((to.address, wanted.subscription));
        let mut session = Session::new(destination, settings.get(Setting::SessionMs), now.monotonic);
        session.set_messages(u32::from(wanted.credit_messages), wanted.credit_messages == u16::MAX);
        session.set_bytes(u64::from(wanted.credit_bytes), wanted.credit_bytes == u32::MAX);
        session.follow(&settings);
        self.dispatch_mut().sessions.open((group, member), session);
        self.wake_group(group);
        if let Some(destination) = destination {
            self.sends.close_gate(destination, to.slot);
            self.notify_again(&engine.base, (group, member), destination);
            if let Some(held) = wanted.resumed.as_ref().filter(|_| !Mutant::ResumeSendsNothing.is_on()) {
                self.resend_leases(engine, (group, member), destination, |id| held.contains(&id));
            }
        }
        Ok(response)
    }

    /// Opens a session for a member whose join has no waiter any more, so that the member expires instead of staying forever.
    pub(crate) fn adopt(&mut self, base: &Base, now: Now, outcome: &Outcome) {
        let Outcome::Joined { group, member } = outcome else { return };
        let key = (*group, *member);
        let found = base.state().groups.get(group).filter(|found| found.members.contains_key(member));
        let Some(found) = found.filter(|_| base.is_leader()) else { return };
        let session_ms = found.settings.get(Setting::SessionMs);
        if self.dispatch().sessions.get(key).is_none() {
            self.dispatch_mut().sessions.open(key, Session::new(None, session_ms, now.monotonic));
        }
    }
}

/// Checks that an existing group has the settings of a request that does not join.
pub(crate) fn compare_group(base: &Base, group_id: GroupId, mut settings: SettingsPatch) -> Result<(), Failure> {
    settings.add(Setting::Type, 0);

    // The same batch may have deleted the group.
    if let Some(group) = base.state().groups.get(&group_id) {
        let differences = settings.differences(|setting| group.settings.show(setting));
        if !differences.is_empty() {
            return Err(failure(&Refusal::GroupMismatch { differences }));
        }
    }
    Ok(())
}
