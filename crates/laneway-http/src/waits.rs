//! A job's waits in their form on the wire.

use laneway_core::messages::jobs::{NewWait, Wait, WaitKind};
use laneway_node::jobs::WaitOutcome;
use laneway_wire::queues as wire;

use crate::{json, stamp};

pub(crate) fn new_wait(wait: wire::NewWait) -> NewWait {
    NewWait {
        key: wait.key.into(),
        kind: match wait.kind {
            wire::WaitKind::Sleep => WaitKind::Sleep,
            wire::WaitKind::Children => WaitKind::Children,
            _ => WaitKind::Wake,
        },
        timeout_seconds: wait.timeout,
    }
}

pub(crate) fn open_wait(wait: &Wait) -> wire::OpenWait {
    let mut shown = wire::OpenWait::default();
    (shown.key, shown.kind) = (wait.key.to_string(), kind(wait.kind));
    shown.timeout_at = wait.deadline().map(stamp::millis);
    shown
}

pub(crate) fn outcome(outcome: WaitOutcome) -> wire::WaitOutcome {
    let mut shown = wire::WaitOutcome::default();
    (shown.key, shown.kind) = (outcome.key, kind(outcome.kind));
    shown.timed_out = outcome.value.is_none();
    shown.value = outcome.value.as_deref().and_then(json::raw);
    shown
}

fn kind(kind: WaitKind) -> wire::WaitKind {
    match kind {
        WaitKind::Wake => wire::WaitKind::Wake,
        WaitKind::Sleep => wire::WaitKind::Sleep,
        WaitKind::Children => wire::WaitKind::Children,
    }
}
