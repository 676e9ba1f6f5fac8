//! The application's code around every handler and send.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use crate::{Cluster, Failure, LanewayError, Message, NewMessage, Queue, Sent};

/// The rest of the chain in [`Cluster::around_handlers`].
pub type NextHandler = Next<Message, Result<(), Failure>>;

/// The rest of the chain in [`Cluster::around_sends`].
pub type NextSend = Next<NewMessage, SendResult>;

type SendResult = Result<Option<Sent>, LanewayError>;
type Layer<M, R> = Arc<dyn Fn(Queue, M, Next<M, R>) -> BoxFuture<'static, R> + Send + Sync>;

/// The remaining middleware, and after it the handler or the send.
pub struct Next<M, R>(Box<dyn FnOnce(M) -> BoxFuture<'static, R> + Send + Sync>);

/// The middleware of a cluster, outermost first.
#[derive(Clone, Default)]
pub(crate) struct Middleware {
    pub(crate) handlers: Vec<Layer<Message, Result<(), Failure>>>,
    pub(crate) sends: Vec<Layer<NewMessage, SendResult>>,
}

impl Cluster {
    /// Adds middleware around the handlers of the queues that this cluster names from now on. The first one
    /// added is the outermost, and its result settles the message.
    ///
    /// `next.run` returns a handler's panic or timeout as a [`Failure`].
    #[must_use]
    pub fn around_handlers<F>(
        mut self,
        around: impl Fn(Message, NextHandler) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let layers = &mut Arc::make_mut(&mut self.middleware).handlers;
        layers.push(Arc::new(move |_, message, next| Box::pin(around(message, next))));
        self
    }

    /// Like [`Self::around_handlers`], for each message of a producer, named job, workflow or transaction. It
    /// runs once, in the sender's task, and may change the message or refuse it with an error.
    ///
    /// `next.run` returns when the message is durable. In a workflow or transaction it returns `None` as soon
    /// as the message is part of the request.
    #[must_use]
    pub fn around_sends<F>(
        mut self,
        around: impl Fn(Queue, NewMessage, NextSend) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Option<Sent>, LanewayError>> + Send + 'static,
    {
        let layers = &mut Arc::make_mut(&mut self.middleware).sends;
        layers.push(Arc::new(move |queue, message, next| {
            Box::pin(around(queue, message, next))
        }));
        self
    }
}

impl<M: 'static, R: 'static> Next<M, R> {
    /// Puts `layers` around `last`.
    pub(crate) fn chain<F>(
        layers: &[Layer<M, R>],
        queue: &Queue,
        last: impl FnOnce(M) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = R> + Send + 'static,
    {
        let last = Self(Box::new(move |message| Box::pin(last(message))));
        layers.iter().rev().fold(last, |next, layer| {
            let (layer, queue) = (Arc::clone(layer), queue.clone());
            Self(Box::new(move |message| layer(queue, message, next)))
        })
    }

    /// Passes the message on.
    pub fn run(self, message: M) -> impl Future<Output = R> + Send + Sync + Unpin {
        // The mutex is never locked. It keeps the futures of the released sending methods `Sync`.
        let mut future = Mutex::new((self.0)(message));
        poll_fn(move |context| {
            let future = future.get_mut().unwrap_or_else(PoisonError::into_inner);
            future.as_mut().poll(context)
        })
    }
}

impl<M, R> std::fmt::Debug for Next<M, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

impl Queue {
    /// Calls `send` inside the middleware.
    pub(crate) async fn send_with_middleware<F>(
        &self,
        message: NewMessage,
        send: impl FnOnce(NewMessage) -> F + Send + Sync + 'static,
    ) -> Result<Sent, LanewayError>
    where
        F: Future<Output = Result<Sent, LanewayError>> + Send + 'static,
    {
        let last = |message| async { send(message).await.map(Some) };
        let sent = Next::chain(&self.cluster.middleware.sends, self, last).run(message);
        sent.await?.ok_or_else(not_sent)
    }

    /// The message as the middleware passes it on, for a request that carries more than messages.
    pub(crate) async fn apply_middleware(&self, message: NewMessage) -> Result<NewMessage, LanewayError> {
        let layers = &self.cluster.middleware.sends;
        if layers.is_empty() {
            return Ok(message);
        }
        let (pass_on, mut passed_on) = oneshot::channel();
        let last = |message| async { pass_on.send(message).map(|()| None).map_err(|_| not_sent()) };
        Next::chain(layers, self, last).run(message).await?;
        passed_on.try_recv().map_err(|_| not_sent())
    }
}

fn not_sent() -> LanewayError {
    LanewayError::invalid("a middleware returned Ok without the result of next.run")
}
