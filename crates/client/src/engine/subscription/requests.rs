//! Builds a subscription's requests.

use bytes::BytesMut;
use mortarmq_wire::List;
use mortarmq_wire::ops::{Credit, CreditMode, Pull, Subscribe};
use tokio::time::Instant;

use super::{Effects, EventBuilder, Link, Member, Sent, Subscription};

impl Subscription {
    pub(super) fn send_settles(&mut self, member: Member, link: &mut Link) {
        if self.settles.wants_to_send() {
            let (held, now) = (self.hand_over.held_count(), Instant::now());
            let sent = self.settles.send(member.subscription_id, held, now, &mut link.out);
            sent.expect("1024 items with error texts of 1 KiB fit a frame");
            link.sent.push_back(Sent::Settle { subscription: self.home.subscription });
        }
    }

    pub(super) fn send_credit(&mut self, member: Member, link: &mut Link) {
        let credit = Credit {
            subscription_id: member.subscription_id,
            membership_epoch: member.membership_epoch,
            ownership_epoch: 0,
            mode: CreditMode::Set,
            credit_count: self.settings.credit_count,
            credit_bytes: self.settings.credit_bytes,
        };
        credit.encode(&mut link.out);
        link.sent.push_back(Sent::Credit { subscription: self.home.subscription });
        self.member = Some(Member { is_pushed_to: credit.credit_count != 0, ..member });
    }

    pub(super) fn send_subscribe(&mut self, topic_id: u16, link: &mut Link, effects: &mut Effects) {
        let resume = self.identity.map(|identity| self.resume_options(identity));
        let settings = &self.settings;
        let credit_count = if self.closing.is_some() { 0 } else { settings.credit_count };
        self.is_credit_asked = credit_count != 0;
        self.is_credit_changed = false;
        self.asked_ns = self.asked_ns.or_else(|| self.event_builder.as_ref().map(EventBuilder::now_ns));
        self.first_asked_ns = self.first_asked_ns.or(self.asked_ns);
        let request = Subscribe {
            group: &settings.group,
            topic_id,
            start: settings.start,
            credit_count,
            credit_bytes: settings.credit_bytes,
            is_shared: !settings.is_exclusive,
            options: resume.as_deref().unwrap_or(&settings.options),
        };
        match request.encode(&mut link.out) {
            Ok(()) => {
                self.is_requested = true;
                self.asks_to_live();
                link.sent.push_back(Sent::Subscribe { subscription: self.home.subscription });
            }
            Err(error) => self.end(&error.into(), effects),
        }
    }

    pub(super) fn send_pull(&mut self, member: Member, out: &mut BytesMut) {
        let Some(pull) = self.pull.as_mut().filter(|pull| !pull.is_sent) else { return };
        pull.is_sent = true;
        let request = Pull {
            subscription_id: member.subscription_id,
            member_id: member.member_id,
            membership_epoch: member.membership_epoch,
            assignment_epoch: member.assignment_epoch,
            ownership_epochs: List::default(),
            max_msgs: pull.limits.max_messages,
            max_bytes: pull.limits.max_bytes,
            wait_ms: pull.limits.wait_ms,
            min_bytes: 0,
        };
        request.encode(out).expect("a PULL without ownership epochs has a constant size");
    }
}
