//! The innermost service of the stack: passes the decoded request to the broker, or to an
//! [`ApiService`].

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use store_adapter::runtime::BoxFuture;
use tower::Service;

use crate::layers::request::{AnyDecoded, DecodedRequest, Ordered};
use crate::protocol::api::{
    AnyRequest, AnyResponse, ApiResponse, ApiService, CloseReason, RequestContext, Staged,
};

/// Adapts an [`ApiService`] to tower's `Service`.
#[derive(Debug, Clone)]
pub struct Dispatch<S> {
    service: S,
}

impl<S: ApiService> Dispatch<S> {
    /// Dispatches to `service`.
    pub fn new(service: S) -> Self {
        Self { service }
    }
}

impl<S: ApiService> Service<DecodedRequest> for Dispatch<S> {
    type Response = Ordered;
    type Error = CloseReason;
    type Future = DispatchFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: DecodedRequest) -> DispatchFuture {
        DispatchFuture {
            version: request.context.version,
            correlation_id: request.correlation_id,
            inner: self.service.call(request.context, request.request),
        }
    }
}

/// Passes a request of any API to a handler.
pub(crate) fn dispatch<F>(
    request: AnyDecoded,
    handle: impl FnOnce(RequestContext, AnyRequest) -> F,
) -> DispatchFuture<AnyResponse>
where
    F: Future<Output = Staged<AnyResponse>> + Send + 'static,
{
    DispatchFuture {
        version: request.context.version,
        correlation_id: request.correlation_id,
        inner: Box::pin(handle(request.context, request.request)),
    }
}

/// Awaits the handler, and adds the version and correlation ID that are needed to encode its
/// response. The response itself may still be pending ([`Staged`]), but the request's effects are
/// now [`Ordered`], so the connection can read its next request.
pub struct DispatchFuture<R = ApiResponse> {
    inner: BoxFuture<'static, Staged<R>>,
    version: i16,
    correlation_id: i32,
}

impl<R> std::fmt::Debug for DispatchFuture<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DispatchFuture").finish_non_exhaustive()
    }
}

impl<R> Future for DispatchFuture<R> {
    type Output = Result<Ordered<R>, CloseReason>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let staged = ready!(self.inner.as_mut().poll(cx));
        Poll::Ready(Ok(Ordered::of(staged, self.version, self.correlation_id)))
    }
}
