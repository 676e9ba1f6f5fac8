//! A worker's requests, for both kinds of queue. Each function here makes one attempt, which is safe to
//! repeat.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Once};
use std::time::Duration;

use laneway_wire::failover::JOB_NAMES_HEADER;
use laneway_wire::limits::LANES_PER_POP_MAX;
use laneway_wire::queues::{
    Attributes, Deliveries, Delivery, DeliveryLog, JobAck, JobReceiveRequest, ProgressChange, SettleResponse,
    SettleResult, WorkerHints,
};
use laneway_wire::{AckBatchRequest, AckItem, AckResult, AckStatus, Text};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::details::Details;
use super::fate::{Delay, Settlement};
use super::log::{Entry, Log, line_bytes, may_refuse_logs};
use super::message::{Content, Lease};
use super::split::{in_parts, in_parts_after};
use super::store::Store;
use super::{SECONDS_MAX, Worker};
use crate::failover::unique_id;
use crate::handle::{Kind, whole_seconds};
use crate::{Client, LanewayError, Pop};

const REASON_BYTES_MAX: usize = 4_096;

/// The results and logs in one request. A proxy may reset a larger upload instead of responding with a 413.
pub(super) const RESULTS_BYTES_MAX: usize = 512 << 10;

/// The backoff of a job whose result or sleep was refused, if it cannot be dead-lettered.
const REFUSED_RETRY_SECONDS: u32 = 60;

const LEASE_ENDED: &str = "invalid or expired lease";

/// How the errors of a lane's ack begin that a retry cannot change. An ack's result has no code.
const FINAL_ACK_ERRORS: [&str; 4] = [
    LEASE_ENDED,
    "transaction is unresolvable",
    "partition not found",
    "dlq rejected",
];

/// The messages of one response that belong to one lane or FIFO group, or a single message of a standard
/// queue.
pub(super) struct Run {
    pub(super) lease: Lease,
    pub(super) messages: Vec<Content>,
    /// It was part of a run with a suspect, and must not start.
    pub(super) is_split_off: bool,
}

/// Acknowledges some messages of a run.
pub(super) struct Ack {
    pub(super) lease: Arc<Lease>,
    pub(super) messages: Range<usize>,
    /// Dropped once the broker has decided.
    pub(super) _decided: oneshot::Sender<()>,
}

/// The broker's result for one item. A transient error leaves the item undecided.
pub(super) type Verdict = Result<(), LanewayError>;

impl Worker {
    /// Receives up to `count` messages, and returns a verdict for each of `acks`. With acks, `wait` is zero.
    pub(super) async fn receive(
        self: &Arc<Self>,
        mut client: Client,
        count: usize,
        prefetch: usize,
        one_per_group: bool,
        acks: &[Ack],
        wait: Duration,
    ) -> Result<(Vec<Run>, Vec<Verdict>), LanewayError> {
        client.wants_hints = true;
        client.worker = self.identity();
        let count = u32::try_from(count).expect("at most one batch");
        if self.queue.kind == Kind::Message {
            let mut request = JobReceiveRequest::default();
            request.max_messages = Some(count);
            request.one_per_group = one_per_group;
            request.wait_time = u32::try_from(wait.as_secs()).ok();
            request.visibility_timeout = Some(self.lease_seconds);
            request.prefetch = u32::try_from(prefetch).expect("at most one batch");
            let mut verdicts = None;
            if !acks.iter().any(Ack::has_results) {
                request.ack = receipts(acks);
            } else if fit_in_receive(acks) {
                request.results = with_results(acks);
            } else {
                verdicts = Some(Box::pin(self.ack(client.clone(), acks)).await?);
            }
            client.headers.extend_from_slice(&self.receive_headers);
            let path = self.queue.path("receive");
            let receive = |client: Client| async move { client.post_waiting(&path, &request, wait).await };
            let response: Deliveries = self.lost_receives.track(client, receive).await?;
            let verdicts =
                verdicts.unwrap_or_else(|| verdicts_by_ack(acks, response.acks.into_iter().map(verdict)));
            return Ok((self.runs_of(response.messages, response.hints), verdicts));
        }
        let pop = Pop {
            group: self.group.clone(),
            batch: Some(count),
            lanes_max: Some(u16::try_from(count).unwrap_or(u16::MAX).min(LANES_PER_POP_MAX)),
            wait: (!wait.is_zero()).then_some(wait),
            lease_seconds: Some(self.lease_seconds.into()),
            start: Some(self.start.clone()),
            ..Pop::new(&self.queue.name)
        };
        let path = pop.path(self.filter.as_deref());
        let receive = |client: Client| async move {
            if acks.is_empty() {
                Ok(client.get_waiting(&path, wait).await?.unwrap_or_default())
            } else {
                client.post(&path, &self.completions(acks)).await
            }
        };
        let popped: Popped = self.lost_receives.track(client, receive).await?;
        let mut runs = Vec::new();
        for message in popped.messages {
            let run = self.run_of(&mut runs, Some(message.partition), popped.hints);
            (run.lease.lane_id, run.lease.id) = (message.partition_id, message.lease_id);
            let mut headers = message.headers.unwrap_or_default();
            headers.extend(
                message
                    .traceparent
                    .map(|parent| ("traceparent".to_owned(), parent)),
            );
            let content = Content {
                id: message.id,
                body: message.data.into(),
                attempt: message.delivery_attempt,
                attributes: Attributes::new(),
                headers,
                job: None,
            };
            run.add(message.transaction_id, content);
        }
        Ok((runs, popped.acks.into_iter().map(lane_verdict).collect()))
    }

    /// Returns a verdict for each of `acks`.
    pub(super) async fn ack(&self, client: Client, acks: &[Ack]) -> Result<Vec<Verdict>, LanewayError> {
        let client = &client;
        if self.queue.kind == Kind::Lane {
            return in_parts(acks, |part| async move {
                ack_lanes(client, &self.completions(part)).await
            })
            .await;
        }
        let verdicts = if acks.iter().any(Ack::has_results) {
            self.ack_with_results(client, &with_results(acks)).await?
        } else {
            self.settle(client, "ack", &receipts(acks)).await?
        };
        Ok(verdicts_by_ack(acks, verdicts))
    }

    /// Fails a job whose result alone is refused by a proxy or the broker.
    async fn ack_with_results(&self, client: &Client, acks: &[JobAck]) -> Result<Vec<Verdict>, LanewayError> {
        let bytes = |ack: &JobAck| {
            let lines = ack.log.iter().flat_map(|log| &log.lines);
            ack.result.as_ref().map_or(1, |result| result.get().len()) + lines.map(line_bytes).sum::<usize>()
        };
        let largest = acks.iter().map(bytes).max();
        let mut verdicts = Vec::new();
        for part in acks.chunks((RESULTS_BYTES_MAX / largest.unwrap_or(1)).max(1)) {
            let send = |part| self.settle_whole(client, "ack", part);
            verdicts.extend(in_parts_after(LanewayError::is_bad_content, part, send).await?);
        }
        for (ack, verdict) in acks.iter().zip(&verdicts) {
            let error = match verdict {
                Err(error) if error.is_too_large() => {
                    "payload_too_large: the result was rejected with status 413".to_owned()
                }
                Err(error) if error.code() == "payload_too_large" => format!("payload_too_large: {error}"),
                Err(error) if error.status() == Some(400) && ack.result.is_some() => {
                    format!("the broker refused the result: {error}")
                }
                _ => continue,
            };
            self.fail_refused(client, item_of(&ack.receipt, ack.log.clone(), ack.charge), error)
                .await?;
        }
        Ok(verdicts)
    }

    async fn sleep(
        &self,
        client: &Client,
        item: Value,
        delay: Duration,
        store: Option<Arc<Store>>,
    ) -> Verdict {
        let mut sleep = item.clone();
        match store.filter(|store| store.verdict().is_some()) {
            Some(suspended) => suspended.state().calls.add_waits_to(&mut sleep),
            None => sleep["delay"] = whole_seconds(delay).into(),
        }
        let verdicts = self.settle_whole(client, "sleep", &[sleep]).await;
        match verdicts.and_then(|verdicts| verdicts.into_iter().collect::<Verdict>()) {
            Err(error) if error.code() == "receipt_expired" => Ok(()),
            Err(error) if !error.is_transient() => {
                tracing::warn!(queue = %self.queue.name, %error, "sleep was rejected");
                self.fail_refused(client, item, format!("cannot sleep: {error}"))
                    .await
            }
            result => result,
        }
    }

    /// Another attempt would only be refused again.
    async fn fail_refused(&self, client: &Client, mut item: Value, error: String) -> Verdict {
        item["error"] = error.into();
        let verb = if self.can_dead_letter {
            "dead-letter"
        } else {
            item["delay"] = REFUSED_RETRY_SECONDS.into();
            "nack"
        };
        all_decided(self.settle(client, verb, &[item]).await?)
    }

    /// Fails the message at `index` if there is a `failure`, and returns all others from there on without
    /// using an attempt. `delay` applies to the failed message, or else to all.
    pub(super) async fn give_back(
        &self,
        client: Client,
        lease: &Lease,
        index: usize,
        failure: Option<(&Settlement, Option<&Details>)>,
        delay: Option<Duration>,
    ) -> Result<(), LanewayError> {
        let rest = index + usize::from(failure.is_some());
        if self.queue.kind == Kind::Lane {
            let failed = failure.map(|(failure, _)| {
                let is_rejected = matches!(failure, Settlement::DeadLetter(_));
                let status = if is_rejected {
                    AckStatus::DeadLetter
                } else {
                    AckStatus::Failed
                };
                AckItem {
                    error: Some(Text::from(reason(failure))),
                    ..lane_ack(lease, index, status)
                }
            });
            // A failure ends the lease by itself, unless a transaction with an unknown outcome has settled
            // its message.
            let retry = (rest < lease.receipts.len()).then(|| lane_ack(lease, rest, AckStatus::Retry));
            let request = json!(self.batch(failed.into_iter().chain(retry)));
            if let Some((_, Some(details))) = failure {
                let mut detailed = request.clone();
                details.add_to(&mut detailed["acknowledgments"][0]);
                match ack_lanes(&client, &detailed).await {
                    Err(error) if error.is_too_large() => {}
                    result => return all_decided(result?),
                }
            }
            return all_decided(ack_lanes(&client, &request).await?);
        }
        if rest < lease.receipts.len() {
            let release = |index| lease.release_item(index, delay.filter(|_| failure.is_none()));
            let items: Vec<_> = (rest..lease.receipts.len()).map(release).collect();
            all_decided(self.settle(&client, "release", &items).await?)?;
        }
        let Some((failure, details)) = failure else {
            return Ok(());
        };
        let mut item = lease.item(index);
        if let Settlement::Sleep(delay) = failure {
            return Box::pin(self.sleep(&client, item, *delay, Store::at(lease, index))).await;
        }
        item["error"] = reason(failure).into();
        if let Settlement::Nack(.., Some(reason)) = failure {
            item["reason"] = reason.as_str().into();
        }
        if matches!(failure, Settlement::Nack(_, Delay::Pause(_), _)) && lease.takes_costs() {
            item["pause"] = true.into();
        }
        if let Some(delay) = delay {
            item["delay"] = whole_seconds(delay).min(SECONDS_MAX).into();
        }
        let verb = if matches!(failure, Settlement::DeadLetter(_)) {
            "dead-letter"
        } else {
            "nack"
        };
        all_decided(self.fail(&client, verb, item, details).await?)
    }

    async fn fail(
        &self,
        client: &Client,
        verb: &str,
        item: Value,
        details: Option<&Details>,
    ) -> Result<Vec<Verdict>, LanewayError> {
        if let Some(details) = details {
            let mut detailed = item.clone();
            details.add_to(&mut detailed);
            match self.settle_whole(client, verb, &[detailed]).await {
                // A proxy may refuse a stack trace, and the failure must be reported all the same.
                Err(error) if error.is_bad_content() => {}
                result => return result,
            }
        }
        self.settle_whole(client, verb, &[item]).await
    }

    /// Renews the leases of one response, and marks those that have ended as lost.
    pub(super) async fn renew(&self, mut client: Client, leases: &[&Lease]) -> Result<(), LanewayError> {
        client.worker = self.identity();
        let names = self
            .receive_headers
            .iter()
            .filter(|(name, _)| *name == JOB_NAMES_HEADER);
        client.headers.extend(names.cloned());
        let Some(first) = leases.first() else {
            return Ok(());
        };
        if self.queue.kind == Kind::Lane {
            // The lanes of one pop share a lease id.
            let renewed = client.extend(&first.id, self.lease_seconds).await?.renewed as usize;
            if renewed == 0 {
                leases.iter().for_each(|lease| lease.lose());
            } else if renewed < leases.len() {
                all_decided(in_parts(leases, |part| self.find_lost(&client, part)).await?)?;
            }
            return Ok(());
        }
        let held = || {
            leases
                .iter()
                .flat_map(|lease| (0..lease.receipts.len()).map(move |index| (lease, index)))
        };
        let change = |(lease, index): (&&Lease, usize)| json!({"receipt": lease.receipts[index], "visibilityTimeout": self.lease_seconds});
        let changes: Vec<_> = held().map(change).collect();
        let verdicts = self.settle(&client, "visibility", &changes).await?;
        for ((lease, index), verdict) in held().zip(&verdicts) {
            // The receipt of a handled message ends with its ack, and that of the running one with its
            // transaction.
            let is_committing = lease.in_transaction.load(SeqCst);
            let ended = lease.handled.load(SeqCst) + usize::from(is_committing);
            if verdict
                .as_ref()
                .is_err_and(|error| error.code() == "receipt_expired")
                && index >= ended.max(lease.committed.load(SeqCst))
            {
                lease.lose();
            }
        }
        all_decided(verdicts)
    }

    /// A renewal only counts lanes. An ack for an id that no message has changes nothing, and its error tells
    /// whether the lane is still leased.
    async fn find_lost(&self, client: &Client, leases: &[&Lease]) -> Result<Vec<Verdict>, LanewayError> {
        let unknown = unique_id();
        let probes = leases.iter().map(|lease| AckItem {
            transaction_id: Text::from(unknown.as_str()),
            ..lane_ack(lease, 0, AckStatus::Completed)
        });
        let results: Vec<AckResult<'static>> = client.post("/api/v1/ack/batch", &self.batch(probes)).await?;
        for (lease, result) in leases.iter().zip(&results) {
            if result
                .error
                .as_ref()
                .is_some_and(|text| text.starts_with(LEASE_ENDED))
            {
                lease.lose();
            }
        }
        Ok(results.into_iter().map(lane_verdict).collect())
    }

    /// Returns a verdict for each item. It splits a request that is too large.
    pub(super) async fn settle<T: Entry>(
        &self,
        client: &Client,
        verb: &str,
        items: &[T],
    ) -> Result<Vec<Verdict>, LanewayError> {
        in_parts(items, |part| self.settle_whole(client, verb, part)).await
    }

    /// Repeats a refused request without its logs, which must not hold up an outcome.
    async fn settle_whole<T: Entry>(
        &self,
        client: &Client,
        verb: &str,
        items: &[T],
    ) -> Result<Vec<Verdict>, LanewayError> {
        let result = self.post_items(client, verb, items).await;
        if result.as_ref().is_err_and(may_refuse_logs) {
            let mut plain = items.to_vec();
            let logs: usize = plain.iter_mut().map(|item| usize::from(item.remove_log())).sum();
            if logs > 0 {
                return self.post_items(client, verb, &plain).await;
            }
        }
        result
    }

    async fn post_items<T: Entry>(
        &self,
        client: &Client,
        verb: &str,
        items: &[T],
    ) -> Result<Vec<Verdict>, LanewayError> {
        let request = BTreeMap::from([("receipts", items)]);
        let response: SettleResponse = client.post(&self.queue.path(verb), &request).await?;
        Ok(response.results.into_iter().map(verdict).collect())
    }

    /// Completing a lane's message also completes those before it, so each ack names only its last.
    fn completions<'a>(&'a self, acks: &'a [Ack]) -> AckBatchRequest<'a> {
        let last = |ack: &'a Ack| lane_ack(&ack.lease, ack.messages.end - 1, AckStatus::Completed);
        self.batch(acks.iter().map(last))
    }

    fn batch<'a>(&'a self, items: impl Iterator<Item = AckItem<'a>>) -> AckBatchRequest<'a> {
        AckBatchRequest {
            acknowledgments: items.collect(),
            consumer_group: self.group.as_deref().map(Text::from),
        }
    }

    fn runs_of(self: &Arc<Self>, deliveries: Vec<Delivery>, hints: Option<WorkerHints>) -> Vec<Run> {
        let mut runs = Vec::new();
        for Delivery { message, job, .. } in deliveries {
            let content = Content {
                id: message.message_id,
                body: message.body.into(),
                attempt: message.receive_count,
                attributes: message.attributes,
                headers: Attributes::new(),
                job: job.map(Box::new),
            };
            self.run_of(&mut runs, message.group_id, hints)
                .add(message.receipt, content);
        }
        let split_off: Vec<_> = runs.iter_mut().filter_map(Run::split_for_suspect).collect();
        runs.extend(split_off);
        runs
    }

    /// The run of `lane`, which is added if it is new. A message without an order has its own.
    fn run_of<'a>(
        self: &Arc<Self>,
        runs: &'a mut Vec<Run>,
        lane: Option<String>,
        hints: Option<WorkerHints>,
    ) -> &'a mut Run {
        let known = lane.as_ref().and_then(|_| {
            runs.iter()
                .rposition(|run| run.lease.is_ordered() && run.lease.lane == lane)
        });
        let index = known.unwrap_or(runs.len());
        if known.is_none() {
            runs.push(Run {
                lease: Lease::new(Arc::clone(self), lane, hints.unwrap_or_default()),
                messages: Vec::new(),
                is_split_off: false,
            });
        }
        &mut runs[index]
    }
}

impl Lease {
    /// Whether the broker takes a charge and a pause. An older one would refuse the outcome with them.
    pub(super) fn takes_costs(&self) -> bool {
        static WARNING: Once = Once::new();
        if !self.hints.takes_costs {
            WARNING
                .call_once(|| tracing::warn!("charges and pauses need feature level 10, and are left out"));
        }
        self.hints.takes_costs
    }

    /// What every outcome of this message carries.
    fn item(&self, index: usize) -> Value {
        let charge = self.reports.values().charges.get(&index).copied();
        item_of(&self.receipts[index], self.reports.log(index), charge)
    }

    fn release_item(&self, index: usize, delay: Option<Duration>) -> Value {
        let mut item = self.item(index);
        if let Some(delay) = delay {
            item["delay"] = whole_seconds(delay).into();
        }
        if self.reports.values().interrupted == Some(index) {
            item["interrupted"] = true.into();
        }
        match item.as_object() {
            Some(fields) if fields.len() == 1 => item["receipt"].take(),
            _ => item,
        }
    }

    /// Waits for the previous request first, so that it cannot arrive after this one.
    pub(super) async fn send_last_progress(&self) {
        let earlier = self.reports.values().progress_request.take();
        if let Some(request) = earlier {
            request.await;
        }
        self.send_progress().await;
    }

    /// Sends the running job's latest progress, unless the broker has it.
    pub(super) async fn send_progress(&self) {
        if self.reports.unsent_progress().is_some() {
            self.send_report(None).await;
        }
    }

    /// Sends the log of the message at `only_log`, or else the unsent progress with its job's log. Only this
    /// function retries by itself.
    pub(super) async fn send_report(&self, only_log: Option<usize>) {
        let worker = &self.worker;
        let attempt = |client: Client| async move {
            let (index, value) = self
                .reports
                .unsent_progress()
                .filter(|_| only_log.is_none())
                .unzip();
            let Some(index) = index
                .or(only_log)
                .filter(|index| *index >= self.committed.load(SeqCst))
            else {
                return Ok(());
            };
            let mut change = ProgressChange::default();
            (change.receipt, change.visibility_timeout) =
                (self.receipts[index].clone(), worker.lease_seconds);
            change.progress = value.as_deref().map(RawValue::to_owned);
            change.log = self.reports.log(index);
            let verdicts = worker.settle_whole(&client, "visibility", &[change]).await?;
            verdicts.into_iter().collect::<Verdict>()?;
            if let Some(value) = value {
                self.reports.mark_sent(&value);
            }
            Ok::<_, LanewayError>(())
        };
        match worker.queue.cluster.retry(None, None, attempt).await {
            // The job was cancelled, unless its own transaction has ended the receipt.
            Err(error) if error.code() == "receipt_expired" => {
                if !self.in_transaction.load(SeqCst) {
                    self.lose();
                }
            }
            Err(error) => tracing::warn!(queue = %worker.queue.name, %error, "progress was rejected"),
            Ok(()) => {}
        }
    }
}

impl Ack {
    /// A log or a charge counts as a result, because only the same requests can carry it.
    pub(super) fn has_results(&self) -> bool {
        self.result_bytes() > 0
    }

    pub(super) fn has_logs(&self) -> bool {
        let values = self.lease.reports.values();
        values.logs.range(self.messages.clone()).next().is_some()
    }

    fn result_bytes(&self) -> usize {
        let values = self.lease.reports.values();
        let results = values.results.range(self.messages.clone());
        let logs = values.logs.range(self.messages.clone()).map(|(_, log)| log.bytes);
        let bytes: usize = results.map(|(_, result)| result.get().len()).chain(logs).sum();
        bytes + values.charges.range(self.messages.clone()).count()
    }
}

pub(super) fn fit_in_receive(acks: &[Ack]) -> bool {
    acks.iter().map(Ack::result_bytes).sum::<usize>() <= RESULTS_BYTES_MAX
}

impl Run {
    fn add(&mut self, receipt: String, message: Content) {
        self.lease.receipts.push(receipt);
        self.messages.push(message);
    }
}

/// The fields of a pop's response that a worker needs.
#[derive(Default, Deserialize)]
struct Popped {
    messages: Vec<PoppedMessage>,
    #[serde(default)]
    acks: Vec<AckResult<'static>>,
    hints: Option<WorkerHints>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PoppedMessage {
    id: String,
    transaction_id: String,
    data: Box<RawValue>,
    partition: String,
    partition_id: String,
    lease_id: String,
    delivery_attempt: u32,
    headers: Option<Attributes>,
    traceparent: Option<String>,
}

fn lane_ack(lease: &Lease, index: usize, status: AckStatus) -> AckItem<'_> {
    AckItem {
        transaction_id: Text::from(lease.receipts[index].as_str()),
        partition_id: Text::from(lease.lane_id.as_str()),
        status: Some(Text::from(status.as_word())),
        consumer_group: None,
        lease_id: Some(Text::from(lease.id.as_str())),
        error: None,
    }
}

async fn ack_lanes(client: &Client, request: &(impl Serialize + Sync)) -> Result<Vec<Verdict>, LanewayError> {
    let results: Vec<AckResult<'static>> = client.post("/api/v1/ack/batch", request).await?;
    Ok(results.into_iter().map(lane_verdict).collect())
}

fn lane_verdict(result: AckResult<'_>) -> Verdict {
    let Some(text) = result.error else { return Ok(()) };
    let is_final = FINAL_ACK_ERRORS.iter().any(|start| text.starts_with(start));
    Err(LanewayError::of_item(
        if is_final { "ack_rejected" } else { "retry" },
        text,
    ))
}

fn verdict(result: SettleResult) -> Verdict {
    result.error.map_or(Ok(()), |error| Err(error.into()))
}

fn item_of(receipt: &str, log: Option<DeliveryLog>, charge: Option<u32>) -> Value {
    let mut item = json!({"receipt": receipt});
    if let Some(log) = log {
        item["log"] = json!(log);
    }
    if let Some(charge) = charge {
        item["charge"] = charge.into();
    }
    item
}

fn receipts(acks: &[Ack]) -> Vec<String> {
    let receipts = acks
        .iter()
        .flat_map(|ack| &ack.lease.receipts[ack.messages.clone()]);
    receipts.cloned().collect()
}

fn with_results(acks: &[Ack]) -> Vec<JobAck> {
    let mut items = Vec::new();
    for Ack { lease, messages, .. } in acks {
        let mut values = lease.reports.values();
        for index in messages.clone() {
            let mut ack = JobAck::default();
            (ack.receipt, ack.result) = (lease.receipts[index].clone(), values.results.get(&index).cloned());
            ack.log = values.logs.get_mut(&index).map(Log::take);
            ack.charge = values.charges.get(&index).copied();
            items.push(ack);
        }
    }
    items
}

/// Merges the results of each ack's receipts. A transient error comes first, so that the ack is repeated.
fn verdicts_by_ack(acks: &[Ack], verdicts: impl IntoIterator<Item = Verdict>) -> Vec<Verdict> {
    let mut verdicts = verdicts.into_iter();
    let mut merge = |ack: &Ack| {
        let errors = verdicts.by_ref().take(ack.messages.len()).filter_map(Result::err);
        errors.max_by_key(LanewayError::is_transient).map_or(Ok(()), Err)
    };
    acks.iter().map(&mut merge).collect()
}

/// Fails if an item must be repeated. An item that was rejected is no longer this worker's.
fn all_decided(verdicts: impl IntoIterator<Item = Verdict>) -> Result<(), LanewayError> {
    let mut errors = verdicts.into_iter().filter_map(Result::err);
    errors.find(LanewayError::is_transient).map_or(Ok(()), Err)
}

/// Only a lane's sleep fails without an error of its own.
fn reason(failure: &Settlement) -> &str {
    let text = failure
        .error()
        .unwrap_or("cannot sleep: only a job of a standard queue can");
    &text[..text.floor_char_boundary(REASON_BYTES_MAX)]
}
