//! A settle with all that travels in it. Its stored form can gain a kind of part.

use serde::{Deserialize, Serialize};

use super::{Receipt, Settle};
use crate::command::Block;
use crate::history::Details;
use crate::ids::Offset;

/// The form in which the machine applies every settle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub settle: Settle,
    pub parts: Vec<SettlePart>,
}

/// A part counts only if its receipt is live. An index is a place in [`Settle::receipts`].
///
/// Variants are only added at the end, each with a feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettlePart {
    /// The frame of an ack's result, or of any other action's progress.
    Value(u32, Block),
    /// What a nack means.
    Reason(u32, NackReason),
    /// The class and stack trace of a nack's error.
    Details(Receipt, Details),
    /// Replaces the job's frame of arguments with one that has the delivery's log. With an offset, it
    /// replaces only the frame that is there, so that a late request cannot undo a newer one.
    Log(Receipt, Option<Offset>, Block),
    /// The delivery's log could not be stored.
    LogLeftOut(Receipt),
    /// What the delivery has cost. Needs feature level 10.
    Charge(Receipt, u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NackReason {
    /// The handler failed, whatever its error says.
    Error,
    /// The worker has no function for the job. That uses no attempt, a bounded number of times for each job.
    UnknownJob,
    /// It is a release with a delay.
    Release,
    /// Like `Release`, but the handler had started, so the job's timeline keeps the run.
    Interrupted,
    /// The message must not be delivered again, if it can become a dead letter.
    DeadLetter,
}

impl SettlePart {
    pub fn block_mut(&mut self) -> Option<&mut Block> {
        match self {
            Self::Value(_, block) | Self::Log(_, _, block) => Some(block),
            Self::Reason(..) | Self::Details(..) | Self::LogLeftOut(_) | Self::Charge(..) => None,
        }
    }

    /// The size of what it carries outside a block.
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::Details(_, details) => details.bytes(),
            Self::Value(..) | Self::Reason(..) | Self::Log(..) | Self::LogLeftOut(_) | Self::Charge(..) => 0,
        }
    }

    /// The receipt that it names itself. A sleep's log has one that the settle lacks.
    pub fn receipt(&self) -> Option<Receipt> {
        match self {
            Self::Details(receipt, _)
            | Self::Log(receipt, ..)
            | Self::LogLeftOut(receipt)
            | Self::Charge(receipt, _) => Some(*receipt),
            Self::Value(..) | Self::Reason(..) => None,
        }
    }
}
