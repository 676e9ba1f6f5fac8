//! Replicates the leader's log to one follower, with several appends in flight.
//!
//! It takes appends from openraft as [`Paced`] releases them, and returns the follower's responses in the
//! same order. openraft sets no time limit on a stream, so each append gets one here.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use openraft::errors::NetworkError;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep_until};

use super::pacing::Paced;
use super::{Appended, PeerLink, failure};
use crate::peer::{ClientStream, PeerCallError, decode_appended, transfer_time};
use crate::types::{LogId, Types};

/// The most appends of one group to one peer that may await a response.
const IN_FLIGHT_MAX: usize = 8;

/// No append is read from the log while its connection has more to write. Otherwise a leader would hold
/// [`IN_FLIGHT_MAX`] large appends for each group whose follower is behind.
const UNSENT_BYTES_MAX: usize = 8 << 20;

/// Longest wait for the response to an append, plus its transfer time. It allows for a slow disk.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

type Response = Result<Bytes, PeerCallError>;

/// Where a pipeline writes its appends: a connection, or a counter in tests.
pub(super) trait AppendSink {
    fn send(&self, body: Vec<Bytes>);
    /// Bytes that are written before the next append, those of other groups included.
    fn unsent_bytes(&self) -> usize;
    /// Waits until those are at most [`UNSENT_BYTES_MAX`]. Other groups wait until the result is dropped.
    fn wait_for_room(&self) -> impl Future<Output = impl Send>;
}

impl AppendSink for ClientStream {
    fn send(&self, body: Vec<Bytes>) {
        Self::send(self, body);
    }

    fn unsent_bytes(&self) -> usize {
        Self::unsent_bytes(self)
    }

    fn wait_for_room(&self) -> impl Future<Output = impl Send> {
        Box::pin(Self::wait_for_room(self, UNSENT_BYTES_MAX))
    }
}

struct InFlight {
    /// The entry that the response must confirm.
    last: Option<LogId>,
    timeout: Duration,
}

/// Reads appends from the stream `S`, and writes them to `W`.
pub(super) struct Pipeline<S, W = ClientStream> {
    link: PeerLink,
    term: u64,
    /// `None` once openraft has no more.
    requests: Option<Paced<S>>,
    sink: W,
    responses: mpsc::Receiver<Response>,
    in_flight: VecDeque<InFlight>,
    /// For the oldest append in flight. Reused, because postponing a timer is cheaper than starting one.
    deadline: Pin<Box<Sleep>>,
    /// An append failed or was rejected, which ends the stream. openraft then opens a new one.
    failed: bool,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin, W: AppendSink> Pipeline<S, W> {
    pub(super) fn new(
        link: PeerLink,
        term: u64,
        requests: S,
        sink: W,
        responses: mpsc::Receiver<Response>,
    ) -> Self {
        Self {
            requests: Some(Paced::new(requests, link.peer, &link.timers)),
            link,
            term,
            sink,
            responses,
            in_flight: VecDeque::new(),
            deadline: Box::pin(sleep_until(Instant::now())),
            failed: false,
        }
    }

    /// Sends appends until the oldest has a response or times out. Nothing is sent between two calls.
    pub(super) async fn next(&mut self) -> Option<Appended> {
        while !self.failed {
            let waiting = self.in_flight.len();
            let requests = self.requests.as_mut().filter(|_| waiting < IN_FLIGHT_MAX);
            let has_room = requests.is_some();
            let next_request = async { while_room(&self.sink, pin!(requests?.next(waiting > 0))).await };
            let response = tokio::select! {
                biased;
                response = self.responses.recv(), if waiting > 0 => response,
                () = &mut self.deadline, if waiting > 0 => None,
                request = next_request, if has_room => {
                    match request {
                        Some(request) => self.send(request),
                        None => self.requests = None,
                    }
                    continue;
                }
                else => break,
            };
            return self.receive(response);
        }
        None
    }

    fn send(&mut self, request: AppendEntriesRequest<Types>) {
        let last = request.entries.last().map(|entry| entry.log_id);
        let last = last.or(request.prev_log_id);
        let body = self.link.encode_append(request);
        let bytes: usize = body.iter().map(Bytes::len).sum();
        let timeout = APPEND_TIMEOUT.saturating_add(transfer_time(self.sink.unsent_bytes() + bytes));
        if self.in_flight.is_empty() {
            self.deadline.as_mut().reset(Instant::now() + timeout);
        }
        self.in_flight.push_back(InFlight { last, timeout });
        self.sink.send(body);
    }

    /// Handles the response to the oldest append, or its timeout.
    fn receive(&mut self, response: Option<Response>) -> Option<Appended> {
        let last = self.in_flight.pop_front()?.last;
        let appended = self.decode(response, last);
        if let Ok(appended) = &appended {
            self.link.record_response(self.term, appended);
        }
        let PeerLink { timers, peer, .. } = &self.link;
        timers.record_replication(*peer, appended.is_ok());
        self.failed = !matches!(appended, Ok(Ok(_)));
        if let Some(next) = self.in_flight.front().filter(|_| !self.failed) {
            self.deadline.as_mut().reset(Instant::now() + next.timeout);
        }
        Some(appended)
    }

    fn decode(&self, response: Option<Response>, last: Option<LogId>) -> Appended {
        let timed_out = || {
            let error = io::Error::new(io::ErrorKind::TimedOut, "no response to an append");
            NetworkError::new(&error)
        };
        let body = response.ok_or_else(timed_out)?.map_err(failure)?;
        match decode_appended(&body).map_err(|error| self.link.malformed(&error))? {
            // Responses are matched by order, so after a surplus one the last entry would never be confirmed.
            Ok(matching) if matching != last => {
                let reason = format!("it confirms {matching:?}, and {last:?} was sent");
                Err(self.link.malformed(&reason))
            }
            appended => Ok(appended),
        }
    }
}

/// Polls `read` only while the connection has room.
async fn while_room<F: Future>(sink: &impl AppendSink, mut read: Pin<&mut F>) -> F::Output {
    let mut turn = None;
    loop {
        let polling = poll_fn(|context| {
            // The log is read within this poll, so the next group waits until the append exists.
            let turn = turn.take();
            if turn.is_none() && sink.unsent_bytes() > UNSENT_BYTES_MAX {
                return Poll::Ready(None);
            }
            read.as_mut().poll(context).map(Some)
        });
        match polling.await {
            Some(output) => return output,
            None => turn = Some(sink.wait_for_room().await),
        }
    }
}

impl<S, W> Drop for Pipeline<S, W> {
    fn drop(&mut self) {
        self.link.timers.pacing.stream_ended();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::{FutureExt, StreamExt, stream};
    use laneway_core::ids::PartitionId;

    use super::*;
    use crate::peer::encode_appended;
    use crate::timers::Timers;
    use crate::types::{Entry, EntryBody, LeaderId, Payload, Vote};

    #[derive(Default)]
    struct Counter {
        appends: Cell<usize>,
        unsent_bytes: Cell<usize>,
    }

    impl AppendSink for Counter {
        fn send(&self, body: Vec<Bytes>) {
            self.appends.set(self.appends.get() + 1);
            let bytes: usize = body.iter().map(Bytes::len).sum();
            self.unsent_bytes.set(self.unsent_bytes.get() + bytes);
        }

        fn unsent_bytes(&self) -> usize {
            self.unsent_bytes.get()
        }

        fn wait_for_room(&self) -> impl Future<Output = impl Send> {
            std::future::pending::<()>()
        }
    }

    type Requests = stream::BoxStream<'static, AppendEntriesRequest<Types>>;

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    /// A started pipeline with one append per `(prev, last)` pair, and a function that confirms an index.
    fn pipeline(
        appends: &[(u64, u64)],
        entry_bytes: usize,
    ) -> (Pipeline<Requests, Counter>, impl Fn(u64) + use<>) {
        let entry = |index| Entry {
            log_id: id(index),
            payload: Payload::Normal(EntryBody(vec![0; entry_bytes].into())),
        };
        let request = |&(prev, last): &(u64, u64)| AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            leader_commit: None,
            entries: (prev + 1..=last).map(entry).collect(),
        };
        let requests: Vec<_> = appends.iter().map(request).collect();
        let link = PeerLink {
            partition: PartitionId(0),
            peer: 2,
            peers: None,
            snapshots: None,
            timers: Timers::new(crate::GroupOptions::new(PartitionId(0), 1), None),
        };
        link.timers.pacing.set_voters(&[1, 2, 3].into());
        let (respond, responses) = mpsc::channel(8);
        let requests = stream::iter(requests).chain(stream::pending()).boxed();
        let mut pipeline = Pipeline::new(link, 1, requests, Counter::default(), responses);
        assert!(pipeline.next().now_or_never().is_none());
        let confirm = move |index| {
            let response = encode_appended(&Ok(Some(id(index))));
            respond.try_send(Ok(response)).unwrap();
        };
        (pipeline, confirm)
    }

    #[tokio::test]
    async fn responses_are_those_of_the_requests_in_their_order() {
        let (mut pipeline, confirm) = pipeline(&[(4, 5), (5, 9)], 1);
        assert_eq!(pipeline.sink.appends.get(), 2);
        for index in [5, 9] {
            confirm(index);
            assert_eq!(pipeline.next().await.unwrap().unwrap(), Ok(Some(id(index))));
        }
    }

    #[tokio::test]
    async fn large_appends_wait_for_room_on_the_connection() {
        let (mut pipeline, _confirm) = pipeline(&[(0, 1), (1, 2), (2, 3)], UNSENT_BYTES_MAX / 2);
        assert_eq!(pipeline.sink.appends.get(), 2);
        pipeline.sink.unsent_bytes.set(0);
        assert!(pipeline.next().now_or_never().is_none());
        assert_eq!(pipeline.sink.appends.get(), 3);
    }

    #[tokio::test]
    async fn one_response_too_many_ends_the_stream() {
        let (mut pipeline, confirm) = pipeline(&[(4, 5), (5, 9)], 1);
        assert_eq!(pipeline.sink.appends.get(), 2);
        confirm(5);
        confirm(5);
        assert!(pipeline.next().await.unwrap().is_ok());
        let refused = pipeline.next().await.unwrap().unwrap_err();
        assert!(refused.to_string().contains("malformed"), "{refused}");
        assert!(pipeline.next().await.is_none());
    }
}
