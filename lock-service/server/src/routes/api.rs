//! Adds each route to axum's router and to the OpenAPI document in one call, so that the document lists all routes.

use std::any::type_name_of_val;

use axum::Router;
use axum::handler::Handler;
use axum::routing::{MethodRouter, get, post};
use lock_api::RequestBody;
use utoipa::ToSchema;
use utoipa::openapi::{HttpMethod, OpenApi};

use super::extract::Call;
use super::openapi::{Operation, change, empty_document};
use super::{App, Reply};

/// axum's router, and the OpenAPI document that describes its routes.
pub struct Api {
    pub router: Router<App>,
    pub document: OpenApi,
}

impl Api {
    pub fn new() -> Self {
        Self {
            router: Router::new(),
            document: empty_document(),
        }
    }

    /// Adds a `POST` route. The schemas of its request and response come from the handler's types.
    pub fn post<B, T, F>(
        self,
        path: &'static str,
        handler: impl FnOnce(Call<B>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        B: RequestBody + ToSchema + Send + 'static,
        T: ToSchema + 'static,
        F: Future<Output = Reply<T>> + Send + 'static,
    {
        let (name, operation) = (type_name_of_val(&handler), change::<B, T>());
        self.route(path, HttpMethod::Post, name, post(handler), operation)
    }

    /// Adds a `GET` route. Its handler can use any of axum's extractors, and `operation` describes it.
    pub fn get<T: 'static>(
        self,
        path: &'static str,
        handler: impl Handler<T, App>,
        operation: Operation,
    ) -> Self {
        let name = type_name_of_val(&handler);
        self.route(path, HttpMethod::Get, name, get(handler), operation)
    }

    fn route(
        mut self,
        path: &'static str,
        method: HttpMethod,
        handler: &str,
        methods: MethodRouter<App>,
        operation: Operation,
    ) -> Self {
        self.router = self.router.route(path, methods);
        // `handler` is a path like `lock_service::routes::leases::renew`. Its last parts become tag and operation id.
        let mut names = handler.rsplit("::");
        let content = operation
            .content
            .operation_id(names.next())
            .tags(names.next().map(|module| [module]));
        let paths = &mut self.document.paths;
        paths.add_path_operation(path, vec![method], content);
        let components = self.document.components.get_or_insert_default();
        components.schemas.extend(operation.schemas);
        self
    }
}
