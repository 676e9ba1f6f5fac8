//! Converts between the stored forms of a receive or a settle and the one struct that other code uses.
//! Old forms stay, because old logs replay and older nodes apply them.

use super::controls::{ControlOp, Grant, LaneChoice};
use super::jobs::{Confirms, GiveBack, Recipient, UNKNOWN_JOB};
use super::settlement::{NackReason, SettlePart, Settlement};
use super::{Operation, Receive, Settle, SettleAction};

/// Matches each [`ControlOp`] that is a settle, and binds its [`Settle`].
macro_rules! settle_op {
    ($settle:pat) => {
        $crate::messages::controls::ControlOp::Report($settle, _)
            | $crate::messages::controls::ControlOp::SettleExpired($settle)
            | $crate::messages::controls::ControlOp::GiveBack($settle, _)
            | $crate::messages::controls::ControlOp::SettleWith($crate::messages::settlement::Settlement {
                settle: $settle,
                ..
            })
    };
}
pub(crate) use settle_op;

/// Matches each [`ControlOp`] that is a receive.
macro_rules! receive_op {
    () => {
        $crate::messages::controls::ControlOp::Receive(..)
            | $crate::messages::controls::ControlOp::ReceiveBy(..)
            | $crate::messages::controls::ControlOp::ReceiveFor(..)
            | $crate::messages::controls::ControlOp::ReceiveOldest(..)
            | $crate::messages::controls::ControlOp::ReceiveRetries(..)
            | $crate::messages::controls::ControlOp::ReceiveFair(..)
    };
}
pub(crate) use receive_op;

/// The form in which a leader plans, and the machine applies, every receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivePlan {
    pub receive: Receive,
    pub grant: Option<Grant>,
    pub worker: Recipient,
    pub lanes: LaneChoice,
    /// Messages that keep coming back yield to the others.
    pub is_fair: bool,
}

impl ReceivePlan {
    pub fn new(receive: Receive, grant: Option<Grant>, worker: Recipient) -> Self {
        Self {
            receive,
            grant,
            worker,
            lanes: LaneChoice::IN_TURN,
            is_fair: false,
        }
    }

    /// `None` unless it is a receive.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`receive_op` lists the receives")]
    pub fn from_stored(operation: Operation) -> Option<Self> {
        let control = match operation {
            Operation::Receive(receive) => return Some(Self::new(receive, None, Recipient::default())),
            Operation::Control(control) => control,
            _ => return None,
        };
        let is_fair = matches!(control, ControlOp::ReceiveFair(..));
        let in_turn = LaneChoice::IN_TURN;
        let (receive, grant, worker, lanes) = match control {
            ControlOp::Receive(receive, grant) => (receive, Some(grant), Recipient::default(), in_turn),
            ControlOp::ReceiveBy(receive, grant, name) => (receive, grant, Recipient::named(name), in_turn),
            ControlOp::ReceiveFor(receive, grant, worker) => (receive, grant, worker, in_turn),
            ControlOp::ReceiveOldest(receive, grant, worker, lanes) => {
                (receive, grant, worker, LaneChoice::Oldest(lanes))
            }
            ControlOp::ReceiveRetries(receive, grant, worker, lanes) => {
                (receive, grant, worker, LaneChoice::Retries(lanes))
            }
            ControlOp::ReceiveFair(receive, grant, worker, lanes) => (receive, grant, worker, lanes),
            _ => return None,
        };
        Some(Self {
            lanes,
            is_fair,
            ..Self::new(receive, grant, worker)
        })
    }

    /// The oldest form that says all of it. So the caller sets only what the cluster's level allows.
    pub fn into_stored(self) -> Operation {
        let Self {
            receive,
            grant,
            worker,
            lanes,
            is_fair,
        } = self;
        Operation::Control(match lanes {
            LaneChoice::AllRetries(_) => ControlOp::ReceiveFair(receive, grant, worker, lanes),
            _ if is_fair => ControlOp::ReceiveFair(receive, grant, worker, lanes),
            LaneChoice::Retries(lanes) => ControlOp::ReceiveRetries(receive, grant, worker, lanes),
            LaneChoice::Oldest(lanes) if !lanes.is_empty() => {
                ControlOp::ReceiveOldest(receive, grant, worker, lanes)
            }
            LaneChoice::Oldest(_) if worker.confirms != Confirms::Nothing => {
                ControlOp::ReceiveFor(receive, grant, worker)
            }
            LaneChoice::Oldest(_) => match (worker.name, grant) {
                (Some(name), _) => ControlOp::ReceiveBy(receive, grant, name),
                (None, Some(grant)) => ControlOp::Receive(receive, grant),
                (None, None) => return Operation::Receive(receive),
            },
        })
    }
}

impl Operation {
    pub fn is_receive(&self) -> bool {
        matches!(self, Self::Receive(_) | Self::Control(receive_op!()))
    }

    /// Whether it is a gateway's receive that no dispatcher has granted.
    pub fn is_free_receive(&self) -> bool {
        matches!(
            self,
            Self::Receive(_)
                | Self::Control(ControlOp::ReceiveBy(_, None, _) | ControlOp::ReceiveFor(_, None, _))
        )
    }

    pub fn as_settle(&self) -> Option<&Settle> {
        let (Self::Settle(settle) | Self::Control(settle_op!(settle))) = self else {
            return None;
        };
        Some(settle)
    }

    pub fn as_settle_mut(&mut self) -> Option<&mut Settle> {
        let (Self::Settle(settle) | Self::Control(settle_op!(settle))) = self else {
            return None;
        };
        Some(settle)
    }

    /// The parts of a settle in the form of feature level 9.
    pub fn settle_parts(&self) -> &[SettlePart] {
        let Self::Control(ControlOp::SettleWith(settlement)) = self else {
            return &[];
        };
        &settlement.parts
    }

    pub fn settle_parts_mut(&mut self) -> Option<&mut Vec<SettlePart>> {
        let Self::Control(ControlOp::SettleWith(settlement)) = self else {
            return None;
        };
        Some(&mut settlement.parts)
    }
}

impl Settlement {
    /// `None` unless it is a settle.
    #[expect(clippy::wildcard_enum_match_arm, reason = "`settle_op` lists the settles")]
    pub(crate) fn from_stored(operation: ControlOp) -> Option<Self> {
        let (settle, parts) = match operation {
            ControlOp::SettleWith(settlement) => return Some(settlement),
            ControlOp::SettleExpired(settle) => (settle, Vec::new()),
            ControlOp::Report(settle, values) => {
                let parts = (0..).zip(values);
                let parts = parts.filter_map(|(at, value)| Some(SettlePart::Value(at, value?)));
                (settle, parts.collect())
            }
            ControlOp::GiveBack(settle, which) => {
                let parts = (0..).zip(&settle.receipts);
                let parts =
                    parts.filter_map(|(at, (_, action))| Some(SettlePart::Reason(at, which.reason(action)?)));
                let parts = parts.collect();
                (settle, parts)
            }
            _ => return None,
        };
        Some(Self { settle, parts })
    }

    pub fn into_stored(self) -> Operation {
        if self.parts.is_empty() {
            return Operation::Settle(self.settle);
        }
        Operation::Control(ControlOp::SettleWith(self))
    }
}

impl GiveBack {
    /// What it makes of an action.
    pub fn reason(self, action: &SettleAction) -> Option<NackReason> {
        let SettleAction::Nack { error, .. } = action else {
            return None;
        };
        match self {
            Self::All => Some(NackReason::Release),
            Self::UnknownJobs => error
                .as_ref()?
                .starts_with(UNKNOWN_JOB)
                .then_some(NackReason::UnknownJob),
        }
    }
}
