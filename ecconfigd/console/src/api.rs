//! Calls of the HTTP API inside the process, as the user who visits a page.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use ecconfigd_api::extract::work_on;
use ecconfigd_api::problem::{ApiError, ProblemBody};
use http::{HeaderMap, HeaderValue, Method, Request, header};
use http_body_util::BodyExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tower::ServiceExt as _;

use super::visit::Visit;

const JSON: &str = "application/json";

/// A successful answer.
pub(super) struct Answer {
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Answer {
    async fn json<T: DeserializeOwned + Send + 'static>(self) -> Result<T, ApiError> {
        let parsed = work_on(self.body.len(), move || serde_json::from_slice(&self.body)).await?;
        parsed.map_err(|error| ApiError::internal(&error))
    }
}

impl Visit {
    /// Reads a document of the API.
    pub(super) async fn get<T: DeserializeOwned + Send + 'static>(&self, path: &str) -> Result<T, ApiError> {
        self.call(self.request(Method::GET, path, JSON, Body::empty())?).await?.json().await
    }

    /// Reads something else than JSON.
    pub(super) async fn get_raw(&self, path: &str, accept: &'static str) -> Result<Answer, ApiError> {
        self.call(self.request(Method::GET, path, accept, Body::empty())?).await
    }

    /// Sends a document, and reads another one.
    pub(super) async fn post<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
        document: &impl Serialize,
    ) -> Result<T, ApiError> {
        self.post_and_wait(path, document, 0).await
    }

    /// The same for what takes time: the answer has what is known after `wait_s` seconds.
    pub(super) async fn post_and_wait<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
        document: &impl Serialize,
        wait_s: u64,
    ) -> Result<T, ApiError> {
        let body = serde_json::to_vec(document).map_err(|error| ApiError::internal(&error))?;
        self.wait_for(self.request(Method::POST, path, JSON, Body::from(body))?, wait_s).await
    }

    /// Reads a document when it is complete, or after `wait_s` seconds.
    pub(super) async fn get_and_wait<T: DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
        wait_s: u64,
    ) -> Result<T, ApiError> {
        self.wait_for(self.request(Method::GET, path, JSON, Body::empty())?, wait_s).await
    }

    async fn wait_for<T: DeserializeOwned + Send + 'static>(
        &self,
        mut request: Request<Body>,
        wait_s: u64,
    ) -> Result<T, ApiError> {
        if wait_s > 0 {
            let wait = HeaderValue::try_from(format!("wait={wait_s}")).map_err(|error| ApiError::internal(&error))?;
            request.headers_mut().insert("prefer", wait);
        }
        self.call(request).await?.json().await
    }

    /// Sends a document whose answer is of no interest.
    pub(super) async fn send(&self, method: Method, path: &str, document: &impl Serialize) -> Result<(), ApiError> {
        let body = serde_json::to_vec(document).map_err(|error| ApiError::internal(&error))?;
        self.call(self.request(method, path, JSON, Body::from(body))?).await.map(drop)
    }

    /// Has something done that has no answer.
    pub(super) async fn order(&self, method: Method, path: &str) -> Result<(), ApiError> {
        self.call(self.request(method, path, JSON, Body::empty())?).await.map(drop)
    }

    fn request(&self, method: Method, path: &str, accept: &'static str, body: Body) -> Result<Request<Body>, ApiError> {
        let mut request = Request::new(body);
        *request.uri_mut() = path.parse().map_err(|_| ApiError::not_found(format!("there is nothing at {path}")))?;
        *request.method_mut() = method;
        request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(accept));
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
        request.extensions_mut().insert(self.caller.clone());
        request.extensions_mut().insert(Arc::clone(&self.connection));
        Ok(request)
    }

    async fn call(&self, request: Request<Body>) -> Result<Answer, ApiError> {
        let path = request.uri().path().to_owned();
        let mut response = match self.console.api.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        if let Some(ProblemBody(problem)) = response.extensions_mut().remove() {
            return Err(ApiError::from_problem(problem));
        }
        if !response.status().is_success() {
            return Err(ApiError::not_found(format!("there is nothing at {path}")));
        }
        let (parts, body) = response.into_parts();
        let body = body.collect().await.map_err(|error| ApiError::internal(&error))?.to_bytes();
        Ok(Answer { headers: parts.headers, body })
    }
}
