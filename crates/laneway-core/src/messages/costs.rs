//! What a job costs the rates of its queue and tenant.

use serde::{Deserialize, Serialize};

use super::limits::Rate;

pub const COST_MAX: u32 = Rate::COUNT_MAX;
pub const CHARGE_MAX: u32 = 1_000_000_000;

/// Any other than the default needs feature level 10.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobCost {
    /// What each delivery pays.
    pub estimate: u32,
    /// What the latest delivery has reported instead. It makes a repeat of that report change nothing.
    pub charged: Option<u32>,
}

impl Default for JobCost {
    fn default() -> Self {
        Self::of(None)
    }
}

impl JobCost {
    pub fn of(estimate: Option<u32>) -> Self {
        Self {
            estimate: estimate.unwrap_or(1),
            charged: None,
        }
    }

    /// The further tokens that a rate is owed if the latest delivery reports `charge`. A refund is negative.
    pub fn correction(self, rate: Rate, charge: u32) -> i64 {
        i64::from(charge) - i64::from(self.charged.unwrap_or_else(|| rate.price(self.estimate)))
    }
}
