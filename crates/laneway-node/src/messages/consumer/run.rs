//! The receive loop of one consumer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Credit, Handler, Options, Outcome, Task};
use crate::background::{self, Backoff, Runner, report_request_error};
use crate::budget::{Charge, ResponseBudget};
use crate::messages::{Messages, QueueRef, ReceiveRequest, ReceivedMessage, SettleAction};

/// Pause before a failed receive or settle is repeated, and the first one after a stall.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(250);
const STALL_PAUSE: Backoff = Backoff::new(PAUSE_MIN, Duration::from_secs(4));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Running,
    /// Nothing is received, and the consumer ends with its last task unless it is resumed first.
    Stopping,
    /// Tasks are given up.
    Cancelled,
}

pub(super) struct Consumer {
    pub(super) messages: Messages,
    pub(super) budget: ResponseBudget,
    pub(super) runner: Runner,
    pub(super) kind: background::Task,
    pub(super) queue: QueueRef,
    /// For the log.
    pub(super) name: String,
    pub(super) options: Options,
    pub(super) phase: watch::Receiver<Phase>,
}

impl Consumer {
    pub(super) async fn run<H: Handler>(self: Arc<Self>, handler: Arc<H>) {
        let mut phase = self.phase.clone();
        let mut tasks = JoinSet::new();
        let (mut backoff, mut pause) = (STALL_PAUSE, Duration::ZERO);
        while self.is_running() || !tasks.is_empty() {
            let busy = u32::try_from(tasks.len()).unwrap_or(u32::MAX);
            let free = self.options.tasks_max.saturating_sub(busy);
            let is_probe = !pause.is_zero();
            let may_receive = self.is_running() && if is_probe { busy == 0 } else { free > 0 };
            let wait_for_credit = async {
                if is_probe {
                    sleep(pause).await;
                }
                handler.credit(free).await
            };
            let credit: Credit<H::Permit> = tokio::select! {
                biased;
                Some(is_stalled) = tasks.join_next() => {
                    match is_stalled {
                        Ok(false) => (backoff, pause) = (STALL_PAUSE, Duration::ZERO),
                        _ => pause = backoff.next_pause(),
                    }
                    if let Err(panic) = is_stalled {
                        self.runner.record(self.kind, Err(panic));
                    }
                    continue;
                }
                Ok(()) = phase.changed() => continue,
                credit = wait_for_credit, if may_receive => credit,
                else => return,
            };
            let request = ReceiveRequest {
                messages_max: if is_probe { 1 } else { credit.messages_max },
                wait_seconds: Some(credit.wait_seconds),
                visibility_seconds: Some(self.options.visibility.seconds()),
                bytes_max: Some(credit.bytes_max),
                context: None,
            };
            let Some((mut batch, charge)) = self.receive(request).await else {
                if self.options.ends_when_idle && tasks.is_empty() {
                    return;
                }
                continue;
            };
            if self.is_running() {
                for task in handler.start(&mut batch, credit.permit, charge).await {
                    let process = Arc::clone(&self).process(task);
                    tasks.spawn(self.runner.count_errors(self.kind, process));
                }
            }
            let release = |received: ReceivedMessage| (received.receipt, SettleAction::Release);
            self.settle(batch.into_iter().map(release).collect()).await;
        }
    }

    fn is_running(&self) -> bool {
        self.phase.has_changed().is_ok() && *self.phase.borrow() == Phase::Running
    }

    /// Resolves once `phase` is reached, or the dispatcher is gone.
    async fn reached(&self, phase: Phase) {
        let _ = self.phase.clone().wait_for(|now| *now >= phase).await;
    }

    /// `None` if no message came, the receive failed, or the consumer was stopped during it.
    async fn receive(&self, request: ReceiveRequest) -> Option<(Vec<ReceivedMessage>, Charge)> {
        let receive = Box::pin(self.messages.receive(&self.queue, request, None));
        let (result, charge) = tokio::select! {
            biased;
            received = self.budget.scope(receive) => received,
            () = self.reached(Phase::Stopping) => return None,
        };
        match result {
            Ok(batch) => (!batch.is_empty()).then_some((batch, charge)),
            Err(error) => {
                report_request_error(error.code.class(), format_args!("{}: {error}", self.name));
                sleep(PAUSE_MIN).await;
                None
            }
        }
    }

    /// Returns whether the task stalled.
    async fn process(self: Arc<Self>, Task { receipts, work }: Task) -> bool {
        let outcome = tokio::select! {
            biased;
            outcome = work => outcome,
            () = self.keep_hidden(&receipts) => Outcome::stalled(receipts.len()),
            () = self.reached(Phase::Cancelled) => Outcome::stalled(receipts.len()),
        };
        self.settle(receipts.into_iter().zip(outcome.actions).collect())
            .await;
        outcome.is_stalled
    }
}
