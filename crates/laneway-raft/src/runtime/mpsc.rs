//! A bounded channel that is one queue behind one lock. Tokio's also takes a permit for each message.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::OptionalSend;
use openraft::async_runtime::mpsc::{
    self, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::coop;

pub(crate) struct Mpsc;

struct Shared<T> {
    state: Mutex<State<T>>,
    capacity: usize,
    /// Notified when a full queue gets room, and when the receiver is dropped.
    room: Notify,
}

struct State<T> {
    queue: VecDeque<T>,
    /// Of the receiver, if it found the queue empty.
    waker: Option<Waker>,
    senders: usize,
    has_receiver: bool,
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);
pub(crate) struct WeakSender<T>(Arc<Shared<T>>);
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

impl mpsc::Mpsc for Mpsc {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        assert!(capacity > 0, "a channel needs room for a message");
        let state = Mutex::new(State {
            queue: VecDeque::new(),
            waker: None,
            senders: 1,
            has_receiver: true,
        });
        let shared = Arc::new(Shared {
            state,
            capacity,
            room: Notify::new(),
        });
        (Sender(Arc::clone(&shared)), Receiver(shared))
    }

    fn buffer_size_range() -> std::ops::RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T> Shared<T> {
    fn is_full(&self, state: &State<T>) -> bool {
        state.queue.len() >= self.capacity
    }

    async fn wait_for_room(&self) {
        let notified = self.room.notified();
        if self.is_full(&self.state.lock()) {
            notified.await;
        }
    }

    fn pop(&self, state: &mut State<T>) -> Option<T> {
        if self.is_full(state) {
            self.room.notify_waiters();
        }
        state.queue.pop_front()
    }

    fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = self.state.lock();
        if state.queue.is_empty() && state.senders > 0 {
            match &mut state.waker {
                Some(waker) => waker.clone_from(context.waker()),
                empty => *empty = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        // As with Tokio's channels, a task that always finds a message lets the others run now and then.
        ready!(coop::poll_proceed(context)).made_progress();
        Poll::Ready(self.pop(&mut state))
    }
}

impl<T: OptionalSend> MpscSender<Mpsc, T> for Sender<T> {
    async fn send(&self, message: T) -> Result<(), SendError<T>> {
        let waker = loop {
            {
                let mut state = self.0.state.lock();
                if !state.has_receiver {
                    return Err(SendError(message));
                }
                if !self.0.is_full(&state) {
                    state.queue.push_back(message);
                    break state.waker.take();
                }
            }
            // Boxed: this is rare, and openraft copies the futures of its sends many times.
            Box::pin(self.0.wait_for_room()).await;
        };
        waker.into_iter().for_each(Waker::wake);
        Ok(())
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(Arc::clone(&self.0))
    }
}

impl<T: OptionalSend> MpscWeakSender<Mpsc, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.state.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(Arc::clone(&self.0))
        })
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + OptionalSend {
        poll_fn(|context| self.0.poll_recv(context))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let mut state = self.0.state.lock();
        self.0.pop(&mut state).ok_or(match state.senders {
            0 => TryRecvError::Disconnected,
            _ => TryRecvError::Empty,
        })
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        let waker = if state.senders == 0 {
            state.waker.take()
        } else {
            None
        };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Receiver<T> {
    /// Drops the queued messages, so that whoever waits for their replies learns that none will come.
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_receiver = false;
        let left = (std::mem::take(&mut state.queue), state.waker.take());
        // A message may hold a sender of this channel, whose drop takes the lock.
        drop(state);
        drop(left);
        self.0.room.notify_waiters();
    }
}
