//! Describes the routes in the OpenAPI document, with the schemas of their bodies.

use axum::response::Response;
use lock_api::{
    DatedEvent, ErrorCode, FenceResponse, HeartbeatEvent, JSON_CONTENT_TYPE, LockEvent,
    PROBLEM_CONTENT_TYPE, Problem,
};
use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{Content, Ref, RefOr, Required, ResponseBuilder, Schema};
use utoipa::{IntoParams, OpenApi, PartialSchema, ToSchema};

use super::schema::OptionHeaders;
use crate::http::json::encoded;

/// The error statuses that a read can return.
const READ_ERRORS: &[u16] = &[400, 401, 403, 404, 410, 500, 503];
/// The error statuses that a change can return.
const CHANGE_ERRORS: &[u16] = &[400, 401, 403, 404, 409, 413, 415, 429, 500, 503, 504];

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Palisade",
        description = "Locks with leases and fencing tokens. See docs/reference/http.md.",
    ),
    components(schemas(Problem, LockEvent, DatedEvent, HeartbeatEvent)),
    security((), ("bearer" = []))
)]
struct Document;

/// Returns the OpenAPI document without any routes.
pub fn empty_document() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build();
    let components = document.components.get_or_insert_default();
    components.add_security_scheme("bearer", SecurityScheme::Http(bearer));
    document
}

/// What an operation of the API takes and returns.
#[derive(Default)]
pub struct Operation {
    pub content: OperationBuilder,
    /// The schemas that the content refers to.
    pub schemas: Vec<(String, RefOr<Schema>)>,
}

/// Describes an operation that returns JSON and needs no access token.
pub fn public<T: ToSchema>() -> Operation {
    // The doc comment of `T` becomes the description of the response.
    let schema = serde_json::to_value(T::schema()).unwrap_or_default();
    let description = schema["description"].as_str().unwrap_or_default();
    Operation::default().returns::<T>(200, description)
}

/// Describes a read that returns JSON.
pub fn read<T: ToSchema>() -> Operation {
    public::<T>().with_errors(READ_ERRORS)
}

/// Describes a read whose response has the content type `kind`.
pub fn file<T: PartialSchema>(kind: &str, description: &str) -> Operation {
    public_file::<T>(kind, description).with_errors(READ_ERRORS)
}

/// Like [`file`], but for an operation that needs no access token.
pub fn public_file<T: PartialSchema>(kind: &str, description: &str) -> Operation {
    Operation::default().responds(200, description, kind, T::schema())
}

/// Describes a fence check. Its statuses 404 and 409 are verdicts, and not errors.
pub fn fence_check() -> Operation {
    public::<FenceResponse>()
        .returns::<FenceResponse>(404, "`unknown`.")
        .returns::<FenceResponse>(409, "`superseded`.")
        .with_errors(&[400, 401, 403, 410, 500, 503])
}

/// Describes a change with the request body `B` and the response `T`.
pub fn change<B: ToSchema, T: ToSchema>() -> Operation {
    let mut operation = public::<T>().with_errors(CHANGE_ERRORS);
    let content = Content::new(Some(operation.refer_to::<B>()));
    let body = RequestBodyBuilder::new()
        .content(JSON_CONTENT_TYPE, content)
        .required(Some(Required::True))
        .build();
    operation.content = operation.content.request_body(Some(body));
    operation
}

impl Operation {
    pub fn with<T: IntoParams>(mut self) -> Self {
        let parameters = T::into_params(|| None);
        self.content = self.content.parameters(Some(parameters));
        self
    }

    fn refer_to<T: ToSchema>(&mut self) -> RefOr<Schema> {
        T::schemas(&mut self.schemas);
        self.schemas.push((T::name().into_owned(), T::schema()));
        Ref::from_schema_name(T::name()).into()
    }

    fn returns<T: ToSchema>(mut self, status: u16, description: &str) -> Self {
        let schema = self.refer_to::<T>();
        self.responds(status, description, JSON_CONTENT_TYPE, schema)
    }

    fn responds(
        mut self,
        status: u16,
        description: &str,
        kind: &str,
        schema: RefOr<Schema>,
    ) -> Self {
        let response = ResponseBuilder::new()
            .description(description)
            .content(kind, Content::new(Some(schema)));
        self.content = self.content.response(status.to_string(), response);
        self
    }

    /// Adds an error response for each status. Also adds the request headers of [`OptionHeaders`].
    fn with_errors(self, statuses: &[u16]) -> Self {
        let operation = self.with::<OptionHeaders>();
        statuses.iter().fold(operation, |operation, status| {
            let codes: Vec<_> = ErrorCode::ALL
                .iter()
                .filter(|it| it.status() == *status)
                .map(|code| format!("- `{code}`: {}", code.title()))
                .collect();
            let problem = Ref::from_schema_name("Problem").into();
            operation.responds(*status, &codes.join("\n"), PROBLEM_CONTENT_TYPE, problem)
        })
    }
}

pub async fn openapi() -> Response {
    encoded(super::document().to_json())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::routes::document;

    #[test]
    fn document_names_each_operation_once() {
        let document = serde_json::to_value(document()).unwrap();
        assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        let operations = document["paths"]
            .as_object()
            .unwrap()
            .values()
            .flat_map(|methods| methods.as_object().unwrap().values());
        let mut ids = BTreeSet::new();
        for operation in operations {
            let id = operation["operationId"].as_str().unwrap();
            assert!(ids.insert(id), "{id} stands for two operations");
        }
        assert!(ids.contains("acquire"), "{ids:?}");
    }

    #[test]
    fn document_has_the_target_of_each_reference() {
        let document = serde_json::to_value(document()).unwrap();
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
