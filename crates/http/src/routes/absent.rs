//! Reserved routes that are not implemented. They return 501 and name the route, so that callers do not suspect a typo.
//! Remove a route from this list when it is implemented.

use std::sync::Arc;

use axum::Router;
use axum::routing::{MethodFilter, on};

use crate::api::Api;
use crate::intake::Context;
use crate::refusal::Refusal;

const GET: (MethodFilter, &str) = (MethodFilter::GET, "GET");
const POST: (MethodFilter, &str) = (MethodFilter::POST, "POST");
const DELETE: (MethodFilter, &str) = (MethodFilter::DELETE, "DELETE");

/// The method and path of each unimplemented route.
const ROUTES: &[((MethodFilter, &str), &str)] = &[
    (POST, "/v1/topics/{topic}/children/{child}/pause"),
    (POST, "/v1/topics/{topic}/children/{child}/resume"),
    (POST, "/v1/topics/{topic}/children/{child}/skip"),
    (POST, "/v1/cluster/moves/{topic}/{partition}/abort"),
    (POST, "/v1/cluster/reencrypt-remotes"),
    (GET, "/v1/remotes"),
    (POST, "/v1/remotes"),
    (GET, "/v1/remotes/{name}"),
    (DELETE, "/v1/remotes/{name}"),
    (POST, "/v1/remotes/{name}/test"),
];

/// Adds the unimplemented routes to the router.
pub(crate) fn add(router: Router<Arc<Api>>) -> Router<Arc<Api>> {
    ROUTES.iter().fold(router, |router, ((filter, method), path)| {
        let refuse = move |node: Context| async move {
            node.caller.require_admin().map_or_else(Refusal::from, |()| Refusal::absent(method, path))
        };
        router.route(path, on(*filter, refuse))
    })
}
