//! Instruction-count benchmarks of 100 publishes and acks, from the parsed head to the response. They cover the checks, the handler and the
//! service, against a node that responds at once. A count above its limit fails.
//!
//! Run `.ci/run instructions`. See docs/internals/benchmarking.md for the prerequisites and for how to update a limit.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the macros talk to the program that counts")]

#[path = "../tests/router/stub.rs"]
mod stub;

use axum::body::Body;
use axum::http::{Extensions, Request};
use futures_util::FutureExt as _;
use gungraun::{Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};
use mortarmq_http::{Peer, ShortRoute, Shortcut};

use self::stub::StubNode;

/// The broker's allocator. The system allocator's cost depends on its version and on earlier allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Sets the limit to the measured instruction count plus 3%.
fn limit(instructions: u64) -> LibraryBenchmarkConfig {
    let mut callgrind = Callgrind::default();
    callgrind.hard_limits([(EventKind::Ir, instructions + instructions * 3 / 100)]);
    let mut config = LibraryBenchmarkConfig::default();
    config.tool(callgrind);
    config
}

fn prepare(target: &str, body: &'static [u8]) -> (Shortcut, Vec<Request<Body>>) {
    let request = |_| {
        let head = Request::post(target).header("host", "localhost:7191").header("content-type", "application/json");
        head.body(Body::from(body)).expect("a valid request")
    };
    (StubNode::new().routes().1, (0..100).map(request).collect())
}

#[library_benchmark(setup = prepare)]
#[bench::publish(args = ("/v1/topics/orders/produce", &[b'7'; 256]), config = limit(2_076_936))]
#[bench::ack(args = ("/v1/topics/orders/ack?receipt_handle=0:0:1", br#"{"result":42}"#), config = limit(2_309_453))]
fn respond((shortcut, requests): (Shortcut, Vec<Request<Body>>)) -> Shortcut {
    let extensions = Extensions::new();
    for request in requests {
        let route = ShortRoute::of(request.method(), request.uri().path()).expect("it is one of the busiest routes");
        let response = shortcut.respond(route, request, Peer::of(&extensions)).now_or_never();
        assert!(response.is_some_and(|response| response.status().is_success()));
    }
    shortcut
}

library_benchmark_group!(name = requests; benchmarks = respond);
main!(library_benchmark_groups = requests);
