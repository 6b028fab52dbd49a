//! Gives all handlers one type.
//!
//! axum compiles its routing code once for each type of handler. For each function of that code, the compiler proves
//! again that the handler's whole future is `Send`. With a type for each handler, that was 40 % of this crate's build.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures::future::BoxFuture;

use crate::app::App;

#[derive(Clone, Copy)]
pub(super) struct ErasedHandler(pub(super) fn(Request, Arc<App>) -> BoxFuture<'static, Response>);

impl Handler<(), Arc<App>> for ErasedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, app: Arc<App>) -> Self::Future {
        self.0(request, app)
    }
}

/// Turns a handler into an [`ErasedHandler`].
macro_rules! erased {
    ($handler:path) => {
        $crate::routes::erased::ErasedHandler(|request, app| axum::handler::Handler::call($handler, request, app))
    };
}

/// Like [`utoipa_axum::routes`], with erased handlers.
macro_rules! routes {
    ($($handler:ident),+) => {{
        // utoipa finds a handler's description by its name, so the erased one has the same name.
        $(let $handler = $crate::routes::erased::erased!($handler);)+
        utoipa_axum::routes!($($handler),+)
    }};
}

pub(super) use {erased, routes};
