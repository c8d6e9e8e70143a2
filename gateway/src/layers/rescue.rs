//! Confines the errors and panics of inner layers to their own connection.
//!
//! An inner error closes the connection, as Kafka does when it cannot respond. So does a panic in
//! the call or in the response future that it returns. Errors with a Kafka error code never get
//! here, because handlers put them in the response. Above this layer the stack is infallible.

use std::convert::Infallible;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use store_adapter::runtime::BoxFuture;
use tower::{BoxError, Layer, Service};

use crate::layers::request::{Ordered, RawRequest};
use crate::protocol::api::{CloseReason, Staged};

// Former names, kept for compatibility.
#[doc(hidden)]
pub use self::await_response as second_stage;

/// Turns errors and panics into a closed connection.
#[derive(Debug, Clone, Copy)]
pub struct RescueLayer;

impl<S> Layer<S> for RescueLayer {
    type Service = Rescue<S>;
    fn layer(&self, inner: S) -> Rescue<S> {
        Rescue {
            inner,
            ready_error: None,
        }
    }
}

/// The service of [`RescueLayer`]. Its output, [`Ordered`], holds the response, a future for it, or
/// the decision to send none.
#[derive(Debug, Clone)]
pub struct Rescue<S> {
    inner: S,
    /// The error from the inner service's `poll_ready`, which fails the next call.
    ready_error: Option<CloseReason>,
}

impl<S, R> Service<RawRequest> for Rescue<S>
where
    S: Service<RawRequest, Response = Ordered<R>, Error: Into<BoxError>, Future: Unpin>,
{
    type Response = Ordered<R>;
    type Error = Infallible;
    type Future = RescueFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        let ready = ready!(self.inner.poll_ready(cx));
        self.ready_error = ready.err().map(|error| reason(error.into()));
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: RawRequest) -> Self::Future {
        let (version, correlation_id) = (request.version, request.correlation_id);
        let inner = match self.ready_error.take() {
            Some(reason) => Err(reason),
            None => catch_unwind(AssertUnwindSafe(|| self.inner.call(request)))
                .map_err(|_| CloseReason::Internal),
        };
        RescueFuture {
            inner,
            version,
            correlation_id,
        }
    }
}

/// Runs the inner call, and turns an error or panic into [`Staged::Close`].
#[derive(Debug)]
pub struct RescueFuture<F> {
    inner: Result<F, CloseReason>,
    version: i16,
    correlation_id: i32,
}

impl<F, R, E> Future for RescueFuture<F>
where
    F: Future<Output = Result<Ordered<R>, E>> + Unpin,
    E: Into<BoxError>,
{
    type Output = Result<Ordered<R>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = match &mut self.inner {
            Ok(inner) => {
                let poll = || Pin::new(inner).poll(cx);
                match catch_unwind(AssertUnwindSafe(poll)) {
                    Ok(polled) => ready!(polled).map_err(|error| reason(error.into())),
                    Err(_) => Err(CloseReason::Internal),
                }
            }
            Err(reason) => Err(reason.clone()),
        };
        Poll::Ready(Ok(outcome.unwrap_or_else(|reason| {
            Ordered::of(Staged::Close(reason), self.version, self.correlation_id)
        })))
    }
}

fn reason(error: BoxError) -> CloseReason {
    match error.downcast::<CloseReason>() {
        Ok(reason) => *reason,
        Err(error) => {
            tracing::error!(%error, "internal error while processing a request");
            CloseReason::Internal
        }
    }
}

/// Awaits the response, catching panics. Cancel safe.
///
/// # Errors
/// [`CloseReason::Internal`] after a panic, which closes the connection.
pub async fn await_response<R>(response: &mut BoxFuture<'static, R>) -> Result<R, CloseReason> {
    AssertUnwindSafe(response)
        .catch_unwind()
        .await
        .map_err(|_| CloseReason::Internal)
}

#[cfg(test)]
mod tests {
    use tower::{ServiceExt, service_fn};
    use tower_test::mock;

    use super::*;
    use crate::layers::testing::raw;
    use crate::protocol::api::ApiResponse;

    #[tokio::test]
    async fn errors_close_the_connection() {
        let (mut stack, mut handle) = mock::spawn_layer::<RawRequest, Ordered, _>(RescueLayer);
        for (error, expected) in [
            (
                BoxError::from(CloseReason::UnsupportedKey(4)),
                CloseReason::UnsupportedKey(4),
            ),
            (BoxError::from("something else"), CloseReason::Internal),
        ] {
            handle.allow(1);
            assert!(stack.poll_ready().is_ready());
            let outcome = stack.call(raw(4, 0));
            let (_, reply) = handle.next_request().await.unwrap();
            reply.send_error(error);
            let Staged::Close(reason) = outcome.await.unwrap().answer else {
                panic!("not closed");
            };
            assert_eq!(reason, expected);
        }
        handle.send_error("not ready any more");
        assert!(stack.poll_ready().is_ready());
        let outcome = stack.call(raw(4, 0)).await.unwrap();
        assert!(matches!(
            outcome.answer,
            Staged::Close(CloseReason::Internal)
        ));
    }

    #[tokio::test]
    async fn panic_in_either_stage_closes_the_connection() {
        type Never = std::future::Ready<Result<Ordered, BoxError>>;
        let in_call = service_fn(|_: RawRequest| -> Never { panic!("in call") });
        let outcome = RescueLayer.layer(in_call).oneshot(raw(3, 1)).await.unwrap();
        assert!(matches!(
            outcome.answer,
            Staged::Close(CloseReason::Internal)
        ));

        let in_future = service_fn(|_: RawRequest| {
            let lazy: fn() -> Result<Ordered, BoxError> = || panic!("in the future");
            Box::pin(async move { lazy() })
        });
        let outcome = RescueLayer
            .layer(in_future)
            .oneshot(raw(3, 1))
            .await
            .unwrap();
        assert!(matches!(
            outcome.answer,
            Staged::Close(CloseReason::Internal)
        ));

        let mut late: BoxFuture<'static, ApiResponse> = Box::pin(async {
            let lazy: fn() -> ApiResponse = || panic!("in the second stage");
            lazy()
        });
        let late = await_response(&mut late).await;
        assert_eq!(late.unwrap_err(), CloseReason::Internal);
    }
}
