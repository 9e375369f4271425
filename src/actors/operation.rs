//! An operation of the supervisor, such as a switchover, as an actor gets it. Tests hand in a closure instead.

use crate::error::Error;
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use std::sync::Arc;

pub(crate) type Operation<I, O> = Arc<dyn Fn(I) -> LocalBoxFuture<'static, Result<O, Error>> + Send + Sync>;

pub(crate) fn operation<I, O, F>(run: impl Fn(I) -> F + Send + Sync + 'static) -> Operation<I, O>
where
    F: Future<Output = Result<O, Error>> + 'static,
{
    Arc::new(move |input| run(input).boxed_local())
}

/// Passes each call to the test, which decides when it returns, and what.
#[cfg(test)]
#[cfg(feature = "testing")]
pub(super) mod scripted {
    use super::*;
    use std::time::Duration;
    use tokio::sync::{mpsc, oneshot};

    type Call<I, O> = (I, oneshot::Sender<O>);

    pub(crate) struct Calls<I, O>(mpsc::UnboundedReceiver<Call<I, O>>);

    impl<I: Send + 'static, O: Send + 'static> Calls<I, O> {
        pub(crate) fn new() -> (Operation<I, O>, Self) {
            let (calls, received) = mpsc::unbounded_channel();
            let run = move |input| {
                let (result, returned) = oneshot::channel();
                _ = calls.send((input, result));
                async { returned.await.map_err(|_| Error::Busy) }
            };
            (operation(run), Self(received))
        }

        /// The call that is made before any of the actor's timers, on a paused clock. It fails if its sender is dropped.
        pub(crate) async fn next(&mut self) -> Option<Call<I, O>> {
            tokio::time::timeout(Duration::from_millis(5), self.0.recv()).await.ok().flatten()
        }
    }
}
