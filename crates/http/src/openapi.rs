//! Completes the OpenAPI document that the handlers' annotations generate, with everything that all routes have in common.

use mortarmq_admin_api::ErrorBody;
use utoipa::OpenApi;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{self, Content, ObjectBuilder, Ref, Required, ResponseBuilder, Type};

/// The document before any route is added.
#[derive(OpenApi)]
#[openapi(
    info(title = "MortarMQ", description = "A durable work queue over HTTP, and the broker's admin API."),
    components(schemas(ErrorBody))
)]
pub(crate) struct Base;

/// Adds the credentials, path parameters and error responses, and returns the document as JSON.
pub(crate) fn finish(mut document: openapi::OpenApi) -> Vec<u8> {
    let components = document.components.get_or_insert_default();
    components.add_security_scheme("basic", SecurityScheme::Http(Http::new(HttpAuthScheme::Basic)));
    components.add_security_scheme("bearer", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    let named = ["basic", "bearer"].map(|name| SecurityRequirement::new(name, [""; 0]));
    // The empty requirement stands for a node without credentials.
    document.security = Some(named.into_iter().chain([SecurityRequirement::default()]).collect());
    for (path, item) in &mut document.paths.paths {
        for operation in
            [&mut item.get, &mut item.post, &mut item.put, &mut item.patch, &mut item.delete].into_iter().flatten()
        {
            complete(path, operation);
        }
    }
    serde_json::to_vec(&document).expect("the document is plain data")
}

fn complete(path: &str, operation: &mut Operation) {
    let text = || ObjectBuilder::new().schema_type(Type::String);
    for name in path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}')) {
        let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Path).required(Required::True);
        operation
            .parameters
            .get_or_insert_default()
            .push(parameter.schema(Some(text().min_length(Some(1)))).build().into());
    }
    let errors = [
        ("4XX", "The request is rejected, and nothing has changed."),
        ("500", "The outcome is unknown: the change may have been applied."),
        ("503", "The node cannot serve the request now, and nothing has changed."),
    ];
    for (status, description) in errors {
        let response = ResponseBuilder::new()
            .description(description)
            .content("application/json", Content::new(Some(Ref::from_schema_name("ErrorBody"))))
            .content("text/plain", Content::new(Some(text())));
        operation.responses.responses.entry(status.to_owned()).or_insert_with(|| response.build().into());
    }
}
