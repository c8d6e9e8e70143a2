//! Holds a request's share of the memory budget (`admitted`) until its response is written. A
//! handler that keeps bytes of the request holds the share for longer. A long-waiting (`Parked`)
//! response, such as JoinGroup's, holds none: it may be waiting for other requests, which must not
//! in turn wait for its memory.
//!
//! This layer never waits. The connection's reader applies back-pressure by waiting for the budget
//! before it reads the body.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tower::{Layer, Service};

use crate::layers::request::{Ordered, RawRequest};
use crate::protocol::admitted::RequestMemory;
use crate::protocol::api::Staged;

/// Attaches a request's share of the memory budget to its response.
#[derive(Debug, Clone, Copy)]
pub struct AdmitLayer;

impl<S> Layer<S> for AdmitLayer {
    type Service = Admit<S>;
    fn layer(&self, inner: S) -> Admit<S> {
        Admit { inner }
    }
}

/// The service of [`AdmitLayer`].
#[derive(Debug, Clone)]
pub struct Admit<S> {
    inner: S,
}

impl<S, R> Service<RawRequest> for Admit<S>
where
    S: Service<RawRequest, Response = Ordered<R>, Future: Unpin>,
{
    type Response = Ordered<R>;
    type Error = S::Error;
    type Future = AdmitFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: RawRequest) -> Self::Future {
        let request_memory = request.admitted.clone();
        AdmitFuture {
            inner: self.inner.call(request),
            request_memory,
        }
    }
}

/// Holds the request's memory share while the inner service runs.
#[derive(Debug)]
pub struct AdmitFuture<F> {
    inner: F,
    request_memory: RequestMemory,
}

impl<F, R, E> Future for AdmitFuture<F>
where
    F: Future<Output = Result<Ordered<R>, E>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let outcome = ready!(Pin::new(&mut self.inner).poll(cx));
        let request_memory = std::mem::take(&mut self.request_memory);
        Poll::Ready(outcome.map(|mut ordered| {
            if !matches!(ordered.answer, Staged::Parked(_)) {
                ordered.admitted = request_memory;
            }
            ordered
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;
    use tower_test::mock;

    use super::*;
    use crate::layers::testing::{raw, silent};

    #[tokio::test]
    async fn request_memory_is_held_until_the_response_is_written() {
        let (mut stack, mut handle) = mock::spawn_layer::<RawRequest, Ordered, _>(AdmitLayer);
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        let budget = Arc::new(Semaphore::new(10));
        let mut request = raw(3, 1);
        let permit = Arc::clone(&budget).try_acquire_many_owned(4).unwrap();
        request.admitted = permit.into();

        let first_stage = stack.call(request);
        let (inner, reply) = handle.next_request().await.unwrap();
        let kept = inner.admitted.clone();
        drop(inner);
        assert_eq!(budget.available_permits(), 6);
        reply.send_response(silent());
        let ordered = first_stage.await.unwrap();
        assert_eq!(
            budget.available_permits(),
            6,
            "held until the answer is written"
        );
        drop(ordered);
        assert_eq!(budget.available_permits(), 6, "a handler keeps bytes");
        drop(kept);
        assert_eq!(budget.available_permits(), 10);
    }

    #[tokio::test]
    async fn parked_response_holds_no_request_memory() {
        let (mut stack, mut handle) = mock::spawn_layer::<RawRequest, Ordered, _>(AdmitLayer);
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        let budget = Arc::new(Semaphore::new(10));
        let mut request = raw(11, 1);
        let permit = Arc::clone(&budget).try_acquire_many_owned(4).unwrap();
        request.admitted = permit.into();
        let first_stage = stack.call(request);
        let (inner, reply) = handle.next_request().await.unwrap();
        drop(inner);
        let parked = Staged::Parked(Box::pin(std::future::pending()));
        reply.send_response(Ordered::new(parked, 1, 7));
        let ordered = first_stage.await.unwrap();
        assert_eq!(budget.available_permits(), 10);
        drop(ordered);
    }

    #[tokio::test]
    async fn error_releases_request_memory() {
        let (mut stack, mut handle) = mock::spawn_layer::<RawRequest, Ordered, _>(AdmitLayer);
        handle.allow(1);
        assert!(stack.poll_ready().is_ready());
        let budget = Arc::new(Semaphore::new(10));
        let mut request = raw(3, 1);
        let permit = Arc::clone(&budget).try_acquire_many_owned(4).unwrap();
        request.admitted = permit.into();
        let first_stage = stack.call(request);
        let (_, reply) = handle.next_request().await.unwrap();
        reply.send_error("refused");
        assert!(first_stage.await.is_err());
        assert_eq!(budget.available_permits(), 10);
    }
}
