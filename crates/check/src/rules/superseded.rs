//! `loss`: the broker reported a message as superseded, but no publish of its key can have been stored after it.
//!
//! The group's `dropped` counter covers such a message, so [`super::loss`] cannot find it.
//!
//! # Source
//! P4: the last message of a key is never superseded.

use hashbrown::HashMap;

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::context::Context;
use crate::model::message::Message;
use crate::model::operation::{MsgId, Operate, OperateAction, Operation, Outcome, Publish};
use crate::model::pair::Case;

/// The superseded messages for which no later publish has been seen, by key.
#[derive(Debug, Default)]
pub(crate) struct Superseded<'a>(HashMap<Option<u64>, Vec<Suspect<'a>>>);

#[derive(Debug)]
struct Suspect<'a> {
    msg: MsgId,
    publish: &'a Publish,
    report: &'a Operate,
}

impl<'a> Superseded<'a> {
    /// A superseded message was not acked, so it is still among the open ones.
    pub(crate) fn among(open: &'a HashMap<MsgId, Message>, context: &'a Context) -> Self {
        let mut suspects = Self::default();
        for report in context.all_operates() {
            let is_report = report.action == Some(OperateAction::Superseded) && report.outcome == Outcome::Ok;
            let Some(message) = report.msg.filter(|_| is_report).and_then(|msg| open.get(&msg)) else { continue };

            // Of several stored copies, one may supersede another.
            let case = Case::new(context, message.msg, &message.operations);
            if let Some(publish) = case.ok_publishes().next().filter(|_| !case.is_ambiguous) {
                suspects.0.entry(case.key).or_default().push(Suspect { msg: case.msg, publish, report });
            }
        }
        suspects
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Clears the messages that a publish may have superseded.
    pub(crate) fn take(&mut self, context: &Context, msg: MsgId, operation: &Operation) {
        let Operation::Publish(other) = operation else { return };
        let Some(suspects) = self.0.get_mut(&other.key).filter(|_| other.key.is_some()) else { return };

        suspects.retain(|suspect| {
            let is_elsewhere = |path| context.path(path).owes(other.topic) == Some(false);
            suspect.msg == msg || suspect.report.path.is_some_and(is_elsewhere) || !may_follow(other, suspect.publish)
        });
    }

    /// Reports the messages that are left after every publish has been taken.
    pub(crate) fn judge(self, sink: &mut Sink) {
        let mut suspects: Vec<_> = self.0.into_values().flatten().collect();
        suspects.sort_by_key(|suspect| suspect.report.at);

        for Suspect { msg, publish, report } in suspects {
            let text = "The message was dropped as superseded, but its key has no later message.".to_owned();
            let found = Found::new(Rule::Loss, text).of(msg).by([publish.at, report.at]);
            sink.found(Found { path: report.path, ..found });
        }
    }
}

/// Whether a publish may have been stored after a confirmed one, in the same partition.
fn may_follow(later: &Publish, earlier: &Publish) -> bool {
    if later.outcome != Outcome::Ok || later.topic != earlier.topic {
        return later.outcome != Outcome::Refused;
    }

    match later.position.zip(earlier.position) {
        Some(((partition, seq), (own_partition, own_seq))) => partition == own_partition && seq > own_seq,
        None => earlier.stored.may_precede(&later.stored),
    }
}
