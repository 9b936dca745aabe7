//! Makes responses with a JSON body.

use std::marker::PhantomData;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use lock_api::{JSON_CONTENT_TYPE, POSITION_HEADER, Position, ResponseBody};

/// A response whose body is an already encoded `T`. The type `T` describes the body in the OpenAPI document.
pub struct Json<T>(Response, PhantomData<fn() -> T>);

impl<T: ResponseBody> Json<T> {
    pub fn new(body: &T) -> Self {
        Self(encoded(body.to_json()), PhantomData)
    }

    /// Like [`Json::new`], and adds a header with the log position that the body describes.
    pub fn at(position: Position, body: &T) -> Self {
        let mut response = Self::new(body);
        set_position(&mut response.0, position);
        response
    }

    /// Changes only the documented type, for a route that has several kinds of response.
    pub fn into_one_of<U>(self) -> Json<U> {
        Json(self.0, PhantomData)
    }
}

impl<T> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

/// Adds a header with the log position that the response describes.
pub fn set_position(response: &mut Response, position: impl ToString) {
    if let Ok(value) = HeaderValue::from_str(&position.to_string()) {
        response.headers_mut().insert(POSITION_HEADER, value);
    }
}

/// Makes a response from JSON that another crate has encoded, so that this crate need not compile the encoder.
pub fn encoded(text: serde_json::Result<String>) -> Response {
    match text {
        Ok(text) => ([(header::CONTENT_TYPE, JSON_CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
