//! `delivered-while-paused`: a lease was certainly granted after a confirmed pause, and no resume can have come between them.
//!
//! A message that was leased before the pause may arrive after it. Its call and its commit index show that.
//!
//! # Source
//! docs/guides/limits.md.

use super::Rule;
use crate::finding::{Found, Sink};
use crate::model::operation::{Delivery, Operate, OperateAction, Outcome};
use crate::model::pair::{Case, Pair};

/// Checks one message.
pub(crate) fn judge(case: &Case<'_>, sink: &mut Sink) {
    for pair in &case.pairs {
        for delivery in &pair.deliveries {
            judge_delivery(pair, delivery, sink);
        }
    }
}

fn judge_delivery(pair: &Pair<'_>, delivery: &Delivery, sink: &mut Sink) {
    let actions = |action| pair.context.actions(action, pair.path, pair.msg);
    let is_earlier = |pause: &&Operate| pause.outcome == Outcome::Ok && pause.span.certainly_before(&delivery.span);
    let latest =
        actions(OperateAction::Pause).filter(is_earlier).max_by_key(|pause| (pause.span.commit, pause.span.call));
    let Some(pause) = latest else { return };
    sink.judged(Rule::DeliveredWhilePaused);

    if !actions(OperateAction::Resume).any(|resume| resume.may_be_between(&pause.span, &delivery.span)) {
        let text = "The message was leased while its group was paused.".to_owned();
        let found = Found::new(Rule::DeliveredWhilePaused, text).of(pair.msg).on(pair.path);
        sink.found(found.by([pause.at, delivery.at]));
    }
}
