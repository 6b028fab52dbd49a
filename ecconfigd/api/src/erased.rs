//! Gives all handlers of a router one type.
//!
//! axum compiles its routing code once for each type of handler. For each function of that code, the compiler proves
//! again that the handler's whole future is `Send`. With a type for each handler, that is nearly half of a crate's build.

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures::future::BoxFuture;

/// A handler for a router with the state `S`. [`erased!`](crate::erased!) makes one.
pub struct ErasedHandler<S>(pub fn(Request, S) -> BoxFuture<'static, Response>);

// Deriving these would demand them of `S`.
impl<S> Copy for ErasedHandler<S> {}

impl<S> Clone for ErasedHandler<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: 'static> Handler<(), S> for ErasedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        self.0(request, state)
    }
}

/// Turns a handler into an [`ErasedHandler`].
#[macro_export]
macro_rules! erased {
    ($handler:path) => {
        $crate::erased::ErasedHandler(|request, state| axum::handler::Handler::call($handler, request, state))
    };
}

/// Like [`utoipa_axum::routes`], with erased handlers.
macro_rules! routes {
    ($($handler:ident),+) => {{
        // utoipa finds a handler's description by its name, so the erased one has the same name.
        $(let $handler = $crate::erased!($handler);)+
        utoipa_axum::routes!($($handler),+)
    }};
}

pub(crate) use routes;
