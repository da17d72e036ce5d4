//! The route table. Each handler's annotation gives its method and path, both to the router and to the OpenAPI document.

use std::sync::{Arc, LazyLock};

use axum::routing::get;
use axum::{Extension, Router, middleware};
use utoipa::OpenApi as _;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::api::{Api, Listener};
use crate::intake::Intake;
use crate::response::json_line;
use crate::routes::{self as to, exchanges, jobs, queue, users};
use crate::shortcut::Shortcut;
use crate::unknown_input::KnownInputs;
use crate::{intake, openapi};

/// Builds the HTTP API of one listener: a router with every route, and a shorter way to the busiest ones.
///
/// Reserved routes that are not implemented return 501. An unknown path returns 404, and a method that the path does not support
/// returns 405.
pub fn router(api: Arc<Api>, listener: Listener) -> (Router, Shortcut) {
    static DOCUMENT: LazyLock<Vec<u8>> = LazyLock::new(|| openapi::finish(table(Listener::Http).into_openapi()));
    let document = || async { json_line(axum::http::StatusCode::OK, DOCUMENT.clone()) };
    let (routes, annotations) = table(listener).split_for_parts();
    let intake = Arc::new(Intake { api: Arc::clone(&api), inputs: KnownInputs::new(annotations) });

    let router = to::absent::add(routes)
        .route("/v1/openapi.json", get(document))
        .fallback(intake::unknown_path)
        .method_not_allowed_fallback(intake::wrong_method)
        .layer(middleware::from_fn_with_state(Arc::clone(&intake), intake::check))
        .with_state(api);
    (router, Shortcut(intake))
}

fn table(listener: Listener) -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::with_openapi(openapi::Base::openapi())
        .routes(routes!(queue::produce::answer))
        .routes(routes!(queue::produce_batch::answer))
        .routes(routes!(queue::consume::answer))
        .routes(routes!(queue::ack::answer))
        .routes(routes!(queue::work::work))
        .routes(routes!(queue::writes::answer))
        .routes(routes!(to::declarations::declare))
        .routes(routes!(queue::transaction::answer))
        .routes(routes!(queue::start::answer))
        .routes(routes!(to::topics::answer, to::create_topic::answer))
        .routes(routes!(to::topic::answer, to::change_topic::answer, to::delete_topic::answer))
        .routes(routes!(to::schema::answer))
        .routes(routes!(to::schedules::list_schedules))
        .routes(routes!(to::schedules::list_topic_schedules))
        .routes(routes!(to::schedules::describe_schedule, to::schedules::set_schedule, to::schedules::delete_schedule))
        .routes(routes!(to::schedules::reset_schedule))
        .routes(routes!(to::schedules::pause_schedule))
        .routes(routes!(to::schedules::resume_schedule))
        .routes(routes!(to::schedules::run_schedule))
        .routes(routes!(exchanges::list_exchanges, exchanges::create_exchange))
        .routes(routes!(exchanges::describe_exchange, exchanges::delete_exchange))
        .routes(routes!(exchanges::bind))
        .routes(routes!(exchanges::unbind))
        .routes(routes!(exchanges::list_bindings))
        .routes(routes!(exchanges::list_incoming_bindings))
        .routes(routes!(queue::route::produce_to_exchange))
        .routes(routes!(queue::route::route_message))
        .routes(routes!(to::sqs::describe, to::sqs::change))
        .routes(routes!(to::children::answer, to::attach::answer))
        .routes(routes!(to::detach::answer))
        .routes(routes!(to::groups::answer))
        .routes(routes!(to::group_load::demand))
        .routes(routes!(to::group_load::keys))
        .routes(routes!(to::pause::pause))
        .routes(routes!(to::pause::resume))
        .routes(routes!(
            to::group::answer,
            to::create_group::answer,
            to::change_group::answer,
            to::delete_group::answer
        ))
        .routes(routes!(to::seek::answer))
        .routes(routes!(to::purge::answer))
        .routes(routes!(to::peek::answer))
        .routes(routes!(to::dlq::answer, to::settle_dlq::answer))
        .routes(routes!(to::dlq_progress::answer))
        .routes(routes!(to::dlq::search_dead_letters))
        .routes(routes!(to::jobs::count::count_dead_letters))
        .routes(routes!(to::trace::answer))
        .routes(routes!(users::list_users, users::create_user))
        .routes(routes!(users::describe_user, users::delete_user))
        .routes(routes!(users::set_grants))
        .routes(routes!(users::set_password))
        .routes(routes!(to::whoami::answer))
        .routes(routes!(to::healthz::answer))
        .routes(routes!(to::readyz::answer))
        .routes(routes!(to::metrics::answer))
        .routes(routes!(to::stats::answer))
        .routes(routes!(to::summary::answer))
        .routes(routes!(to::findings::answer))
        .routes(routes!(to::balance::answer))
        .routes(routes!(to::defaults::answer, to::change_defaults::answer))
        .routes(routes!(to::broker::answer))
        .merge(jobs_table())
        .merge(cluster_table(listener))
}

fn jobs_table() -> OpenApiRouter<Arc<Api>> {
    OpenApiRouter::new()
        .routes(routes!(jobs::by_id::status))
        .routes(routes!(jobs::by_id::position))
        .routes(routes!(jobs::by_id::cancel))
        .routes(routes!(jobs::by_id::reschedule))
        .routes(routes!(jobs::by_id::retry))
        .routes(routes!(jobs::by_id::purge))
        .routes(routes!(jobs::by_position::status))
        .routes(routes!(jobs::by_position::cancel))
        .routes(routes!(jobs::by_position::reschedule))
        .routes(routes!(jobs::by_position::retry))
        .routes(routes!(jobs::by_position::purge))
        .routes(routes!(jobs::saved::saved_values_by_id))
        .routes(routes!(jobs::saved::saved_values))
        .routes(routes!(jobs::progress::job_progress_by_id))
        .routes(routes!(jobs::progress::job_progress))
        .routes(routes!(jobs::by_id::key))
        .routes(routes!(jobs::signals::signal_job_by_id))
        .routes(routes!(jobs::signals::signal_job))
        .routes(routes!(jobs::signals::job_signals_by_id))
        .routes(routes!(jobs::signals::job_signals))
        .routes(routes!(jobs::events::job_events_by_id))
        .routes(routes!(jobs::events::job_events))
        .routes(routes!(jobs::statuses::job_statuses))
        .routes(routes!(jobs::bulk::cancel_jobs))
        .routes(routes!(jobs::bulk::reschedule_jobs))
        .routes(routes!(jobs::bulk::retry_jobs))
        .routes(routes!(jobs::bulk::purge_jobs))
        .routes(routes!(jobs::list::list_jobs))
        .routes(routes!(jobs::list::list_task_jobs))
        .routes(routes!(jobs::count::count_jobs))
        .routes(routes!(jobs::count::count_task_jobs))
        .routes(routes!(to::tasks::list_tasks))
        .routes(routes!(to::tasks::describe_task))
        .routes(routes!(to::tasks::list_workers))
}

fn cluster_table(listener: Listener) -> OpenApiRouter<Arc<Api>> {
    let members = OpenApiRouter::new()
        .routes(routes!(to::members::answer, to::change_members::resize))
        .layer(Extension(listener));

    OpenApiRouter::new()
        .routes(routes!(to::connections::list_connections))
        .routes(routes!(to::connections::describe_connection, to::connections::close_connection))
        .routes(routes!(to::leader::answer))
        .routes(routes!(to::transfer::answer))
        .routes(routes!(to::shards::list, to::shards::add))
        .routes(routes!(to::shards::move_replica))
        .routes(routes!(to::shards::recover))
        .routes(routes!(to::shards::move_topic))
        .routes(routes!(to::shards::cancel_move))
        .routes(routes!(to::plans::rebalance))
        .routes(routes!(to::plans::remove))
        .routes(routes!(to::plans::stop))
        .routes(routes!(to::readmit::answer))
        .routes(routes!(to::change_members::readdress))
        .routes(routes!(to::decommission::start, to::decommission::cancel))
        .routes(routes!(to::decommission::forget))
        .routes(routes!(to::decommission::moves))
        .routes(routes!(to::backups::begin))
        .routes(routes!(to::backups::end))
        .routes(routes!(to::backups::read))
        .merge(members)
}
