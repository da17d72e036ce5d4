//! Goal: a pipeline uses several shards as one (docs/internals/shards.md). Method: play the parts of the host and the leaders by hand.

use mortarmq_node::{
    ErrorCode, Failure, FromConnection, GroupName, GroupSettles, HostQuery, HostResponse, Reply, Request, Response,
    StreamEnd, StreamInput, ToConnection,
};
use mortarmq_pipeline::{Pipeline, PipelineEvent};
use mortarmq_shard::PublishRun;
use mortarmq_types::{CommitIndex, Mutant, Position, ShardId, TopicIncarnation, mutants};

fn publish(topic: u64) -> Request {
    Request::Publish(PublishRun { topic: TopicIncarnation::new(topic), count: 1, commands: Default::default() })
}

fn delete(name: &str) -> Request {
    Request::Delete { name: name.to_owned() }
}

fn sharded() -> Pipeline {
    let mut pipeline = Pipeline::default();
    pipeline.use_shards();
    pipeline
}

/// The requests and host queries since the last call, in words.
fn sent(pipeline: &mut Pipeline) -> Vec<String> {
    let describe = |shard: ShardId, request: &Request| match request {
        Request::Publish(run) => format!("publish {} in {shard}", run.topic.get()),
        Request::Delete { name } => format!("delete {name} in {shard}"),
        Request::Commit { .. } => format!("commit in {shard}"),
        other => panic!("nobody submitted {other:?}"),
    };

    let mut found = Vec::new();
    while let Some(input) = pipeline.poll_input() {
        match input {
            FromConnection::Stream(shard, StreamInput::Requests(requests)) => {
                found.extend(requests.iter().map(|request| describe(shard, request)));
            }
            FromConnection::Stream(..) => {}
            FromConnection::HostQuery(HostQuery::Locate { is_retry: true, .. }) => found.push("ask again".to_owned()),
            FromConnection::HostQuery(_) => found.push("ask".to_owned()),
        }
    }
    found
}

fn answer(pipeline: &mut Pipeline, shard: u32) {
    pipeline.handle(
        ShardId::ZERO,
        ToConnection::HostResponse(Box::new(Ok(HostResponse::Shard {
            shard: ShardId::new(shard),
            absent: Vec::new(),
        }))),
    );
}

/// Replies at a commit index, by which the test recognizes the reply.
fn reply(pipeline: &mut Pipeline, shard: u32, commit: u64, response: Response) {
    let position = Position { commit_index: CommitIndex::new(commit), ..Position::default() };
    pipeline.handle(ShardId::new(shard), ToConnection::Replies(vec![Reply { position, result: Ok(response) }]));
}

fn cut(pipeline: &mut Pipeline, shard: u32) {
    let end = StreamEnd { admitted: u64::MAX, is_cut: true, ..StreamEnd::default() };
    pipeline.handle(ShardId::new(shard), ToConnection::Broken(Box::new(end)));
}

fn replied(pipeline: &mut Pipeline) -> Vec<Result<u64, ErrorCode>> {
    let events = std::iter::from_fn(|| pipeline.poll_event());
    let replies =
        events.flat_map(|event| if let PipelineEvent::Replies(replies) = event { replies } else { Vec::new() });
    replies.map(|reply| reply.result.map(|_| reply.position.commit_index.get()).map_err(|it| it.code)).collect()
}

#[test]
fn replies_keep_request_order_and_their_own_positions() {
    let mut pipeline = sharded();
    pipeline.submit(vec![publish(7), publish(9), publish(7)]);
    assert_eq!(sent(&mut pipeline), ["ask"]);
    answer(&mut pipeline, 1);
    assert_eq!(sent(&mut pipeline), ["publish 7 in 1", "ask"]);
    answer(&mut pipeline, 2);
    assert_eq!(sent(&mut pipeline), ["publish 7 in 1", "publish 9 in 2"]);

    reply(&mut pipeline, 2, 5, Response::Pong);
    assert_eq!(replied(&mut pipeline), []);
    reply(&mut pipeline, 1, 90, Response::Pong);
    reply(&mut pipeline, 1, 91, Response::Pong);
    assert_eq!(replied(&mut pipeline), [Ok(90), Ok(5), Ok(91)]);
    assert!(pipeline.is_idle());
}

#[test]
fn later_requests_wait_for_those_sent_before_routing_began() {
    let mut pipeline = Pipeline::default();
    pipeline.submit(vec![delete("a"), delete("b")]);
    sent(&mut pipeline);
    pipeline.use_shards();
    pipeline.submit(vec![publish(7)]);
    cut(&mut pipeline, 0);

    for (name, commit) in [("a", 1), ("b", 2)] {
        assert!(sent(&mut pipeline)[0].starts_with("ask"));
        answer(&mut pipeline, 1);
        assert_eq!(sent(&mut pipeline), [format!("delete {name} in 1")]);
        reply(&mut pipeline, 1, commit, Response::Deleted { existed: true });
    }
    assert_eq!(sent(&mut pipeline), ["ask"]);
    assert_eq!(replied(&mut pipeline), [Ok(1), Ok(2)]);
}

#[test]
fn a_request_that_no_shard_takes_is_refused_at_last() {
    let mut pipeline = sharded();
    pipeline.submit(vec![delete("a")]);

    let mut attempts = 0;
    while !sent(&mut pipeline).is_empty() {
        answer(&mut pipeline, 1);
        assert_eq!(sent(&mut pipeline), ["delete a in 1"]);
        cut(&mut pipeline, 1);
        attempts += 1;
        assert!(attempts < 1000);
    }
    assert!(attempts > 1 && matches!(replied(&mut pipeline)[..], [Err(_)]));
}

#[test]
fn a_shard_out_of_reach_fails_only_its_own_requests() {
    let mut pipeline = sharded();
    pipeline.submit(vec![publish(7), publish(9)]);
    sent(&mut pipeline);

    pipeline.handle(ShardId::ZERO, ToConnection::HostResponse(Box::new(Err(Failure::new(ErrorCode::QuorumLost, "")))));
    assert_eq!(sent(&mut pipeline), ["ask"]);
    answer(&mut pipeline, 2);
    reply(&mut pipeline, 2, 5, Response::Pong);
    assert_eq!(replied(&mut pipeline), [Err(ErrorCode::QuorumLost), Ok(5)]);
}

#[test]
fn p8_new_route_waits_for_the_requests_on_the_old_one() {
    let learn_of_move = || {
        let mut pipeline = sharded();
        let settle = |topic: u64| GroupSettles {
            group: GroupName { topic: topic.into(), name: String::new() },
            items: Vec::new(),
        };
        pipeline.submit(vec![
            publish(7),
            Request::Commit { settles: vec![settle(7), settle(9)], run: None },
            publish(7),
        ]);

        for shard in [1, 2] {
            sent(&mut pipeline);
            answer(&mut pipeline, shard);
        }
        pipeline
    };

    let mut pipeline = learn_of_move();
    assert_eq!(sent(&mut pipeline), [""; 0]);
    cut(&mut pipeline, 1);
    assert_eq!(sent(&mut pipeline), ["ask again"]);
    answer(&mut pipeline, 2);
    assert_eq!(sent(&mut pipeline), ["publish 7 in 2", "ask"]);

    if mutants::choose(Some(Mutant::RerouteEarly)) {
        assert_eq!(sent(&mut learn_of_move()), ["commit in 2", "publish 7 in 2"], "the second publish overtakes");
    }
}
