//! Applies a *split*, which moves some of a partition's slots to a new partition, the *child*. Applying it
//! drops the moved lanes here, so every replica first *forks* the child: it durably writes the child's
//! directory.

use std::time::Duration;

use laneway_core::command::{Command, RecoveryCommand};
use laneway_core::messages::{MessageCommand, Operation};
use laneway_core::reply::{Refusal, Reply};
use laneway_core::slots::Split;
use laneway_raft::{CheckpointName, CommittedEntry, CommittedPayload, FsmMsg, offload};
use laneway_storage::fork::Fork;
use laneway_storage::{codec, failpoint};
use tokio::sync::oneshot;

use super::plan::Plan;
use super::{Ask, OpenError, Running};
use crate::driver::Msg;
use crate::error::{ErrorClass, ErrorCode, RequestError};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Ask {
    pub(super) fn is_split(&self) -> bool {
        matches!(
            self,
            Self::Command(
                Command::Split(_) | Command::Recovery(RecoveryCommand::AdoptSplit(_)),
                _
            )
        )
    }
}

impl Running {
    /// Before a split, rejects new transactions across partitions and new redrive batches, which would block
    /// it.
    pub(super) fn reject_while_draining(&self, ask: &Ask) -> Option<Plan> {
        match ask {
            _ if !self.handle.gate.is_draining() => None,
            Ask::Bundle(bundle) if bundle.prepare.is_some() => {
                Some(Plan::Answer(Ok(Reply::Refused(Refusal::BundlePending))))
            }
            Ask::Command(
                Command::Messages(MessageCommand::Queue {
                    operation:
                        Operation::Hold { .. } | Operation::HoldV2 { .. } | Operation::HoldDeadLetters { .. },
                    ..
                }),
                _,
            ) => {
                let error = RequestError::of(
                    ErrorClass::Unavailable,
                    ErrorCode::Retry,
                    "the partition is being split",
                );
                Some(Plan::Answer(Err(error)))
            }
            _ => None,
        }
    }

    /// Applies committed entries. If a child cannot be written, its split and later entries are retried.
    pub(super) fn apply_with_splits(&mut self, mut entries: Vec<CommittedEntry>, done: oneshot::Sender<()>) {
        while let Some((at, split)) = first_split(&entries) {
            self.apply(entries.drain(..at).collect(), oneshot::channel().0);
            if let Err(error) = offload(usize::MAX, || self.fork(split)) {
                tracing::warn!(partition = %self.id, child = %split.child, %error, "cannot write the new partition, will retry");
                self.driver
                    .myself()
                    .send_after(RETRY_PAUSE, || Msg::Raft(FsmMsg::Apply { entries, done }));
                return;
            }
            offload(usize::MAX, || {
                self.apply(vec![entries.remove(0)], oneshot::channel().0)
            });
            failpoint::hit("split-applied");
            self.republish_ready();
        }
        self.apply(entries, done);
    }

    /// Call before applying `command`. After recovery from a lost quorum, a partition may *adopt* a split
    /// whose child already exists. That raises its *split epoch*, the partition count after its last split,
    /// without a fork.
    pub(super) fn prepare_adopted_split(&mut self, command: &Command) {
        if let Command::Recovery(RecoveryCommand::AdoptSplit(split)) = command
            && self.machine.check_split(*split).is_ok()
        {
            self.handle.gate.set_epoch(split.count());
            self.driver.reject_queued();
        }
    }

    fn fork(&mut self, split: Split) -> Result<(), OpenError> {
        if self.machine.check_split(split).is_err() {
            return Ok(());
        }
        failpoint::hit("split-committed");
        let start = CheckpointName::forked(self.driver.membership())
            .map_err(|error| OpenError::Start(split.child, error.to_string()))?;
        let fork = Fork {
            child: split.child,
            applied: (start.index, start.term, start.leader),
            membership: start.membership,
            payloads: &self.stores.payloads,
            dedup: &self.stores.dedup,
        };
        self.context
            .forks
            .create(&self.context, fork, self.machine.child_rows(split))?;
        self.handle.gate.set_epoch(split.count());
        // The gateways of queued requests route them again, by the new slot table.
        self.driver.reject_queued();
        tracing::info!(partition = %self.id, child = %split.child, "partition is split");
        Ok(())
    }
}

fn first_split(entries: &[CommittedEntry]) -> Option<(usize, Split)> {
    entries
        .iter()
        .enumerate()
        .find_map(|(at, entry)| match &entry.payload {
            CommittedPayload::Normal(body) => Some((at, codec::decode_split(body)?)),
            CommittedPayload::Blank | CommittedPayload::Membership(_) => None,
        })
}
