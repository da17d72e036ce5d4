//! The pipelines of an AMQP connection: the node's own, without the service's grants and schemas.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Poll;

use mortarmq_amqp::Vhost;
use mortarmq_amqp::channel::Upstream;
use mortarmq_amqp::connection::Account;
use mortarmq_node::{Failure, FromConnection, GroupSettles, MemberRequest, Request, SingleSettle, StreamInput, fold};
use mortarmq_pipeline::Pipeline;
use mortarmq_shard::{NewRoute, PublishRunBuilder};
use mortarmq_types::{ConnectionId, ShardId};
use mortarmq_util::Rng;

/// The inputs that a connection's streams have for their node.
pub(super) type Inputs = Rc<RefCell<Vec<(ConnectionId, FromConnection)>>>;

/// A login with all grants.
pub(super) struct Guest {
    pub(super) inputs: Inputs,
    pub(super) rng: Rng,
}

/// The pipeline of one channel.
pub(super) struct Stream {
    pub(super) id: ConnectionId,
    pub(super) pipeline: Pipeline,
    requests: Vec<Request>,
    run: PublishRunBuilder,
    inputs: Inputs,
    rng: Rng,
}

impl Account for Guest {
    type Upstream = Stream;

    fn may_use(&self, _: &Vhost) -> bool {
        true
    }

    fn open_upstream(&mut self, _: u16) -> Stream {
        // The ids of other connections count up from 1.
        let id = ConnectionId::new(self.rng.between(1 << 32, 1 << 60));
        self.inputs.borrow_mut().push((id, FromConnection::Stream(ShardId::ZERO, StreamInput::Open)));

        Stream {
            id,
            pipeline: Pipeline::default(),
            requests: Vec::new(),
            run: PublishRunBuilder::default(),
            inputs: Rc::clone(&self.inputs),
            rng: Rng::stream(id.get(), 0),
        }
    }
}

impl Stream {
    fn push(&mut self, request: Request) {
        self.close_run();
        self.requests.push(request);
    }

    fn close_run(&mut self) {
        self.requests.extend(self.run.take().map(Request::Publish));
    }
}

impl Upstream for Stream {
    fn random_id(&mut self) -> Result<u64, Failure> {
        Ok(self.rng.next_u64() >> 1 | 1)
    }

    fn has_room(&self) -> bool {
        true
    }

    fn route(&mut self, route: &NewRoute<'_>) -> Poll<()> {
        self.run.add_route(route).expect("the client's keys are short");
        Poll::Ready(())
    }

    fn commit(&mut self, settles: Vec<GroupSettles>, routes: &[NewRoute<'_>]) -> Poll<()> {
        let mut run = PublishRunBuilder::default();
        for route in routes {
            run.add_route(route).expect("the client's keys are short");
        }

        self.push(Request::Commit { settles, run: run.take() });
        Poll::Ready(())
    }

    fn member(&mut self, request: MemberRequest) {
        self.push(Request::Member(Box::new(request)));
    }

    fn set_credit(&mut self, subscription: u16, messages: u16) {
        self.push(Request::Credit { subscription, add: false, messages, bytes: u32::MAX - 1 });
    }

    fn pull(&mut self, subscription: u16) {
        self.push(Request::Pull { subscription, max_messages: 1, max_bytes: 0, min_bytes: 0, wait_ms: 0 });
    }

    fn settle(&mut self, subscription: u16, settles: Vec<SingleSettle>) {
        self.push(Request::Settle { subscription, items: fold(settles) });
    }

    fn heartbeat(&mut self, subscription: u16) {
        self.push(Request::Heartbeat { subscription, leave: false });
    }

    fn flush(&mut self) {
        self.close_run();
        self.pipeline.submit(std::mem::take(&mut self.requests));

        while let Some(input) = self.pipeline.poll_input() {
            self.inputs.borrow_mut().push((self.id, input));
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.inputs.borrow_mut().push((self.id, FromConnection::Stream(ShardId::ZERO, StreamInput::Close)));
    }
}
