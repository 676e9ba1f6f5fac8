//! The memos and the output of one run of a job, on their way to and from the broker.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use laneway_wire::queues::{
    APPEND_ENTRIES_MAX, JobAppend, Memo, MemoPage, MemosRequest, NewMemo, OutputEntry, WaitOutcome,
};
use tokio::sync::{Notify, OnceCell, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::calls::Calls;
use super::children::Children;
use super::message::Lease;
use super::protocol::Verdict;
use super::{Failure, Message, Worker};
use crate::failover::Backoff;
use crate::{Client, LanewayError};

/// The broker's limit.
const ITEMS_MAX: usize = 100;

/// A larger entry travels alone. A request then stays below nginx's default limit of 1 MiB.
const REQUEST_BYTES: usize = 512 << 10;

/// Beyond this, `emit` waits.
const UNSTORED_BYTES_MAX: usize = 1 << 20;

/// Output waits this long for that of other jobs.
const LINGER: Duration = Duration::from_millis(10);

/// How long a run that fails or is suspended waits for its calls in flight.
const CALLS_WAIT_MAX: Duration = Duration::from_secs(300);

/// A half-open range of places in the job's output.
pub(super) type Span = [u32; 2];

#[derive(Debug)]
pub(super) enum Entry {
    Output(OutputEntry),
    Memo(NewMemo),
}

impl Entry {
    pub(super) fn repeat(spans: &[Span]) -> Self {
        let mut entry = OutputEntry::default();
        entry.repeat = spans.to_vec();
        Self::Output(entry)
    }

    /// About that of its JSON.
    fn bytes(&self) -> usize {
        let (key, value, spans) = match self {
            Self::Output(entry) => ("", &entry.value, &entry.repeat),
            Self::Memo(memo) => (memo.key.as_str(), &memo.value, &memo.output),
        };
        key.len() + value.as_ref().map_or(0, |json| json.get().len()) + 20 * spans.len() + 16
    }
}

/// A task stores the entries in order. Its first failure ends the store.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// The position of its job in the lease.
    index: usize,
    state: Mutex<State>,
    has_stored: Notify,
    is_quiet: Notify,
    memos: OnceCell<BTreeMap<String, Memo>>,
    /// Those of the job's waits, sorted by key.
    pub(super) outcomes: OnceCell<Vec<WaitOutcome>>,
    pub(super) children: OnceCell<Children>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) next_place: u32,
    pub(super) calls: Calls,
    unstored: VecDeque<Entry>,
    unstored_bytes: usize,
    /// The lengths of the two lists at the broker.
    stored_output: u32,
    stored_memos: u32,
    writer: Option<AbortHandle>,
    failure: Option<Failure>,
    has_returned: bool,
}

impl State {
    pub(super) fn is_far_ahead(&self) -> bool {
        self.unstored_bytes > UNSTORED_BYTES_MAX
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// The items of the next request, and their size. Output comes first, because a memo refers to it.
    fn next_items(&self, receipt: &str) -> (Vec<JobAppend>, usize) {
        let (mut output, mut memos, mut bytes) = (JobAppend::default(), JobAppend::default(), 0);
        (output.receipt, output.at) = (receipt.to_owned(), self.stored_output);
        (memos.receipt, memos.at) = (receipt.to_owned(), self.stored_memos);
        for entry in self.unstored.iter().take(APPEND_ENTRIES_MAX) {
            if bytes > 0 && bytes + entry.bytes() > REQUEST_BYTES {
                break;
            }
            bytes += entry.bytes();
            match entry {
                Entry::Output(entry) => output.output.push(entry.clone()),
                Entry::Memo(memo) => memos.memos.push(memo.clone()),
            }
        }
        let items = [output, memos].into_iter().filter(|item| entries(item) > 0);
        (items.collect(), bytes)
    }
}

fn entries(item: &JobAppend) -> usize {
    item.output.len() + item.memos.len()
}

impl Store {
    /// Makes it at a run's first use.
    pub(super) fn of(message: &Message) -> Result<Arc<Self>, Failure> {
        let (lease, record) = (&message.lease, message.content.job.as_deref());
        if lease.recording.is_none() && record.is_none() {
            let text = "this job has no record for memos, waits or output: send it with keep";
            return Err(LanewayError::new("no_record", text).into());
        }
        let mut values = lease.reports.values();
        // A clone may outlive its handler.
        if message.index < lease.handled.load(SeqCst).max(lease.committed.load(SeqCst)) {
            return Err(ended());
        }
        values.store.take_if(|store| store.index != message.index);
        let store = values.store.get_or_insert_with(|| {
            let store = Self {
                index: message.index,
                ..Self::default()
            };
            let mut state = store.state();
            state.stored_output = record.and_then(|record| record.outputs).unwrap_or(0);
            state.stored_memos = record.and_then(|record| record.memos).unwrap_or(0);
            state.next_place = state.stored_output;
            drop(state);
            Arc::new(store)
        });
        store.state().check()?;
        Ok(Arc::clone(store))
    }

    /// That of this message, if its handler has used one.
    pub(super) fn existing(message: &Message) -> Option<Arc<Self>> {
        Self::at(&message.lease, message.index)
    }

    pub(super) fn at(lease: &Lease, index: usize) -> Option<Arc<Self>> {
        let store = lease.reports.values().store.clone();
        store.filter(|store| store.index == index)
    }

    /// How the run ends whatever its handler returns, if that is decided.
    pub(super) fn verdict(&self) -> Option<Failure> {
        self.state().calls.verdict.clone()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The memos of earlier runs.
    pub(super) async fn load(&self, message: &Message) -> Result<&BTreeMap<String, Memo>, Failure> {
        let read = || async {
            let record = message.content.job.as_deref();
            let memos = match &message.lease.recording {
                Some(recording) => recording.stored_memos(),
                None if record.is_some_and(|record| record.memos > Some(0)) => {
                    read_memos(message, false).await?.memos
                }
                None => Vec::new(),
            };
            Ok(memos.into_iter().map(|memo| (memo.key.clone(), memo)).collect())
        };
        let memos = self.memos.get_or_try_init(read).await;
        memos.map_err(|error| self.fail(message, error))
    }

    pub(super) fn add(
        self: &Arc<Self>,
        state: &mut State,
        message: &Message,
        entry: Entry,
    ) -> Result<(), Failure> {
        state.check()?;
        state.next_place += u32::from(matches!(entry, Entry::Output(_)));
        if let Some(recording) = &message.lease.recording {
            recording.store(entry);
            return Ok(());
        }
        state.unstored_bytes += entry.bytes();
        state.unstored.push_back(entry);
        if state.unstored.len() == 1 {
            state.writer = Some(tokio::spawn(Arc::clone(self).write(message.clone())).abort_handle());
        }
        Ok(())
    }

    /// Waits until all entries so far are stored.
    pub(super) async fn flush(&self) -> Result<(), Failure> {
        let stored = |state: &State| state.stored_output as usize + state.stored_memos as usize;
        let target = {
            let state = self.state();
            stored(&state) + state.unstored.len()
        };
        loop {
            let changed = self.has_stored.notified();
            self.state().check()?;
            if stored(&self.state()) >= target {
                return Ok(());
            }
            changed.await;
        }
    }

    /// The same, once the handler has returned. If another run will follow, the tasks that the handler has
    /// spawned first finish their calls, so that it does not repeat them.
    pub(super) async fn finish(&self, has_failed: bool) -> Result<(), Failure> {
        if has_failed || self.verdict().is_some() {
            self.state().calls.is_closing = true;
            self.until_quiet().await;
        }
        self.state().has_returned = true;
        self.flush().await?;
        self.verdict().map_or(Ok(()), Err)
    }

    /// Waits, within a bound, until no call in flight can store anything more.
    pub(super) async fn until_quiet(&self) {
        let is_quiet = || {
            let state = self.state();
            state.calls.is_quiet() || state.failure.is_some()
        };
        let quiet = async {
            loop {
                let changed = self.is_quiet.notified();
                if is_quiet() {
                    return;
                }
                changed.await;
            }
        };
        if !is_quiet() && timeout(CALLS_WAIT_MAX, quiet).await.is_err() {
            tracing::warn!("a job no longer waits for its calls in flight, so its next run repeats them");
        }
    }

    pub(super) fn notify_if_quiet(&self, calls: &Calls) {
        if calls.is_quiet() {
            self.is_quiet.notify_waiters();
        }
    }

    /// Whether the lease's running job only waits for the broker, which is no reason to time it out.
    pub(super) fn is_finishing(lease: &Lease) -> bool {
        let store = lease.reports.values().store.clone();
        store.is_some_and(|store| {
            let state = store.state();
            state.has_returned && state.failure.is_none()
        })
    }

    fn end(&self, failure: Failure) -> Failure {
        let failure = self.state().failure.get_or_insert(failure).clone();
        self.has_stored.notify_waiters();
        self.is_quiet.notify_waiters();
        failure
    }

    /// Like [`Self::fail`], for a wait or children. Another attempt would make the same invalid request.
    pub(super) fn refuse(&self, message: &Message, error: LanewayError) -> Failure {
        if error.code() == "invalid_request" {
            return self.state().calls.give_up(error.to_string());
        }
        self.fail(message, error)
    }

    fn fail(&self, message: &Message, error: LanewayError) -> Failure {
        let failure = self.end(match error.code() {
            "receipt_expired" | "invalid_receipt" => {
                message.lease.lose();
                Failure::Postpone(Duration::ZERO)
            }
            // Another attempt would meet the same limit, or have its value refused again.
            code if code == "payload_too_large" || error.is_bad_content() => {
                Failure::DeadLetter(error.to_string())
            }
            _ => error.into(),
        });
        // A job must not sleep with its output missing.
        let mut state = self.state();
        state.calls.verdict.take_if(|it| *it == Failure::Suspended);
        failure
    }

    async fn write(self: Arc<Self>, message: Message) {
        let (worker, mut backoff) = (&message.lease.worker, Backoff::default());
        loop {
            let (items, bytes) = self.state().next_items(message.receipt());
            while let Err(error) = worker.append(&items, bytes).await {
                if !error.is_transient() {
                    self.fail(&message, error);
                    return;
                }
                tracing::warn!(queue = %worker.queue.name, %error, "a job's memos or output will be sent again");
                sleep(backoff.next_pause()).await;
            }
            backoff = Backoff::default();
            let mut state = self.state();
            for _ in 0..items.iter().map(entries).sum() {
                match state.unstored.pop_front() {
                    Some(Entry::Output(_)) => state.stored_output += 1,
                    _ => state.stored_memos += 1,
                }
            }
            state.unstored_bytes -= bytes;
            self.has_stored.notify_waiters();
            if state.unstored.is_empty() {
                return;
            }
        }
    }
}

/// Ends the store with the future of its handler.
pub(super) struct Closer<'a>(pub(super) &'a Message);

impl Drop for Closer<'_> {
    fn drop(&mut self) {
        if let Some(store) = Store::existing(self.0) {
            store.end(ended());
            store.state().writer.take().inspect(AbortHandle::abort);
        }
    }
}

pub(super) fn ended() -> Failure {
    Failure::Error("the job's handler has ended, so it can store no more".to_owned())
}

/// All pages of the job's memos, or else of the outcomes of its `waits`.
pub(super) async fn read_memos(message: &Message, waits: bool) -> Result<MemoPage, LanewayError> {
    let (queue, mut all) = (&message.lease.worker.queue, MemoPage::default());
    let (path, mut request) = (&queue.path("memos"), MemosRequest::default());
    (request.receipt, request.waits) = (message.receipt().to_owned(), waits);
    loop {
        let body = &request;
        let read = |client: Client| async move { client.post::<MemoPage>(path, body).await };
        let page = queue.cluster.retry(None, None, read).await?;
        all.memos.extend(page.memos);
        all.outcomes.extend(page.outcomes);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(all);
        }
    }
}

/// The output of one job, while it waits to share a request.
#[derive(Debug)]
pub(super) struct Lingering {
    item: JobAppend,
    bytes: usize,
    verdict: oneshot::Sender<Verdict>,
}

impl Worker {
    /// Makes one attempt. A handler waits for its memo, so that does not linger.
    async fn append(self: &Arc<Self>, items: &[JobAppend], bytes: usize) -> Verdict {
        let item = match items {
            [item] if item.memos.is_empty() => item.clone(),
            _ => return self.post_appends(items).await.into_iter().collect(),
        };
        let (verdict, response) = oneshot::channel();
        {
            let mut lingering = self.lingering.lock().unwrap_or_else(PoisonError::into_inner);
            lingering.push(Lingering { item, bytes, verdict });
            if lingering.len() == 1 {
                tokio::spawn(Arc::clone(self).send_lingering());
            }
        }
        let closed = || Err(LanewayError::new("closed", "the runtime is shutting down"));
        response.await.unwrap_or_else(|_| closed())
    }

    async fn send_lingering(self: Arc<Self>) {
        sleep(LINGER).await;
        let all = std::mem::take(&mut *self.lingering.lock().unwrap_or_else(PoisonError::into_inner));
        let (mut requests, mut bytes) = (Vec::<(Vec<_>, Vec<_>)>::new(), 0);
        for each in all.into_iter().filter(|each| !each.verdict.is_closed()) {
            bytes += each.bytes;
            match requests.last_mut() {
                Some((items, senders)) if items.len() < ITEMS_MAX && bytes <= REQUEST_BYTES => {
                    items.push(each.item);
                    senders.push(each.verdict);
                }
                _ => {
                    bytes = each.bytes;
                    requests.push((vec![each.item], vec![each.verdict]));
                }
            }
        }
        let worker = &self;
        join_all(requests.into_iter().map(|(items, senders)| async move {
            for (sender, verdict) in senders.into_iter().zip(worker.post_appends(&items).await) {
                // Its handler may have ended.
                let _ = sender.send(verdict);
            }
        }))
        .await;
    }

    async fn post_appends(&self, items: &[JobAppend]) -> Vec<Verdict> {
        match self.post_together(items).await {
            // One value that the broker cannot read must not fail the other jobs.
            Err(error) if error.status() == Some(400) && items.len() > 1 => {
                let mut verdicts = Vec::new();
                for item in items.chunks(1) {
                    verdicts.push(self.post_together(item).await.and_then(Verdict::from_iter));
                }
                verdicts
            }
            result => result.unwrap_or_else(|error| vec![Err(error); items.len()]),
        }
    }

    async fn post_together(&self, items: &[JobAppend]) -> Result<Vec<Verdict>, LanewayError> {
        let post = |client: Client| async move { self.settle(&client, "append", items).await };
        Box::pin(self.queue.cluster.request_without_backoff(post)).await
    }
}
