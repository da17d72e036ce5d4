//! The end of a stream: which requests fail, which are sent again, and how subscriptions continue.

use std::collections::VecDeque;
use std::mem::take;

use mortarmq_calls::refusal::{isolated, unknown};
use mortarmq_calls::{Failure, MemberAction, Reply, Request, Response, StreamEnd, StreamInput};
use mortarmq_shard::NoticeKind;
use mortarmq_types::mutant;
use mortarmq_wire::{ErrorCode, Outcome};

use super::{Lane, Pending, PipelineEvent, Pull};

impl Lane {
    /// Handles [`ToConnection::Broken`](mortarmq_calls::ToConnection::Broken), and opens the next stream. The caller then
    /// continues with [`Self::resume`] or [`Self::evacuate`].
    pub(crate) fn handle_break(&mut self, end: StreamEnd) {
        self.requeue(&end);
        self.sent = 0;
        self.resumes = 0;
        self.deleted_while_joining.clear();
        self.floor = self.reported;
        self.inputs.push_back(StreamInput::Open);

        let loses_request = end.refusal.is_some() && self.queued.iter().any(is_never_retried);
        self.reply_to_queued(end.refusal.as_ref());
        if self.subscriptions.values().any(|found| {
            end.is_isolated || (loses_request && !found.has_role()) || self.is_evicted || !found.is_resumable()
        }) {
            self.isolate(end.refusal);
        }
    }

    /// Resumes all subscriptions, and then sends the requests that wait.
    pub(crate) fn resume(&mut self) {
        self.send_resumes(self.subscriptions.keys().copied().collect());
        self.send_queued();
    }

    pub(super) fn send_resumes(&mut self, subscriptions: Vec<u16>) {
        let mut resumes = VecDeque::new();
        for id in subscriptions {
            let mut resume = self.subscriptions.get_mut(&id).expect("the caller names its own").resume();
            resume.has_pull = self.pulls.contains_key(&id);
            resumes.push_back(Pending::internal(Request::Resume(resume)));
        }

        self.resumes += resumes.len();
        self.send(resumes);
    }

    /// Handles the reply to a resume.
    pub(super) fn finish_resume(&mut self, subscription: u16, reply: &Reply) {
        assert!(self.resumes > 0, "invariant 3: the resume of subscription {subscription} was not counted");
        self.resumes -= 1;
        let Err(failure) = &reply.result else { return };

        if failure.code == ErrorCode::UnknownTopic {
            self.handle_deletion(subscription);
        }

        if matches!(failure.code, ErrorCode::UnknownMember | ErrorCode::UnknownTopic) {
            let ended = Failure { code: ErrorCode::UnknownMember, ..failure.clone() };
            self.handle_pull_end(subscription, reply.position, Err(ended));
            self.end_subscription(subscription);
        } else if !self.subscriptions.is_empty() {
            // The leader cannot commit.
            self.isolate(None);
        }
    }

    /// Puts the unanswered requests of a broken stream back at the front of the queue, in their order. A write that may have
    /// taken effect is replaced by its error.
    fn requeue(&mut self, end: &StreamEnd) {
        let mut unanswered = Vec::from(take(&mut self.in_flight));
        unanswered.extend(self.interrupt_pulls(end.admitted));
        unanswered.sort_by_key(|pending| pending.number);

        let later = take(&mut self.queued);
        for pending in unanswered {
            if matches!(pending.request, Request::Resume(_)) {
                continue;
            }
            if end.is_cut || pending.number >= end.admitted || pending.is_internal || !is_write(&pending.request) {
                self.queued.extend(pending.into_sendable());
                continue;
            }
            if is_never_retried(&pending) {
                self.queued.push_back(Pending::internal(pending.request.clone()));
            }
            self.queued.extend(pending.refusals(&lost_reply()));
        }
        self.queued.extend(later);
    }

    /// Keeps each subscription's oldest pull for its resume, if it may have been granted leases. Returns the other pulls.
    fn interrupt_pulls(&mut self, admitted: u64) -> Vec<Pending> {
        let mut others = Vec::new();
        for (id, mut pulls) in take(&mut self.pulls) {
            let was_admitted = pulls.front().is_some_and(|pull| pull.is_interrupted || pull.pending.number < admitted);
            if was_admitted
                && self.subscriptions.contains_key(&id)
                && let Some(oldest) = pulls.pop_front()
            {
                self.pulls.insert(id, VecDeque::from([Pull { is_interrupted: true, ..oldest }]));
            }
            others.extend(pulls.into_iter().map(|pull| pull.pending));
        }
        others
    }

    /// Answers the client's queued requests up to the first that needs a leader. With a refusal, answers all of them.
    fn reply_to_queued(&mut self, refusal: Option<&Failure>) {
        let position = self.reported;
        let mut replies = Vec::new();
        let mut kept = VecDeque::new();

        while let Some(pending) = self.queued.pop_front() {
            if pending.is_internal {
                kept.push_back(pending);
                continue;
            }

            match (&pending.request, refusal) {
                (Request::Ping, _) => replies.push(Reply { position, result: Ok(Response::Pong) }),
                (&Request::Pull { subscription, .. }, Some(failure)) => {
                    self.events.push_back(PipelineEvent::PullEnded {
                        subscription,
                        position,
                        result: Err(failure.clone()),
                    });
                }
                (Request::Refused(failure), _) | (_, Some(failure)) => {
                    replies.extend((0..pending.slots).map(|_| Reply { position, result: Err(failure.clone()) }));
                }
                (_, None) => {
                    kept.push_back(pending);
                    kept.append(&mut self.queued);
                }
            }
        }

        self.queued = kept;
        if !replies.is_empty() {
            self.events.push_back(PipelineEvent::Replies(replies));
        }
    }

    /// Gives up the subscriptions, and refuses the requests that were waiting for them.
    fn isolate(&mut self, refusal: Option<Failure>) {
        let refusal = refusal.unwrap_or_else(isolated);
        self.queued.extend(take(&mut self.pulls).into_values().flatten().map(|pull| pull.pending));
        self.reply_to_queued(Some(&refusal));

        self.queued.clear();
        self.subscriptions.clear();
        self.events.push_back(PipelineEvent::Isolated);
    }
}

/// Whether a request's effect can outlast its stream. A change of credit cannot, because the resume restores the window.
fn is_write(request: &Request) -> bool {
    match request {
        Request::Declare { .. }
        | Request::Delete { .. }
        | Request::DeclareOwned { .. }
        | Request::DeleteOwned { .. }
        | Request::Publish(_)
        | Request::Subscribe(_)
        | Request::Settle { .. }
        | Request::SettleGroup { .. }
        | Request::Commit { .. }
        | Request::Transaction { .. } => true,
        Request::Member(request) => !matches!(request.action, MemberAction::CountReady),
        Request::Heartbeat { leave, .. } => *leave,
        Request::ConfirmNotice { kind, .. } => *kind == NoticeKind::Revoke,
        Request::Ping
        | Request::Refused(_)
        | Request::DeclareExisting { .. }
        | Request::Metadata { .. }
        | Request::Resume(_)
        | Request::Absent(_)
        | Request::Credit { .. }
        | Request::Pull { .. } => false,
    }
}

/// Whether released clients repeat a failed request only on a new connection. The one write among these requests names its
/// ownership epoch, so the pipeline can repeat it.
fn is_never_retried(pending: &Pending) -> bool {
    !pending.is_internal && matches!(pending.request, Request::Credit { .. } | Request::ConfirmNotice { .. })
}

/// The error for a write whose reply was lost with its stream (failure rule 6).
fn lost_reply() -> Failure {
    let text = "the leader did not report the result; a retry with the same sequence number or idempotency key is stored \
        at most once";
    let mut failure = unknown(ErrorCode::QuorumLost, text);
    mutant!(SentWriteRefused, failure.outcome = Outcome::Refused);
    failure
}
