//! The generator's settles with parts.

use laneway_core::command::Block;
use laneway_core::ids::Offset;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::settlement::{NackReason, SettlePart, Settlement};
use laneway_core::messages::{Receipt, Settle};
use rand::Rng;

use super::generator::Generator;

impl Generator {
    /// Also gives reasons to actions that are no nacks, and logs to receipts that have ended.
    pub(super) fn with_parts(&mut self, settle: Settle) -> ControlOp {
        use NackReason::{DeadLetter, Error, Interrupted, Release, UnknownJob};
        let mut parts = Vec::new();
        for (at, (receipt, _)) in (0..).zip(&settle.receipts) {
            if self.rng.random_ratio(3, 4) {
                let reason = self.pick(&[Error, UnknownJob, Release, Interrupted, DeadLetter, DeadLetter]);
                parts.push(SettlePart::Reason(at, reason));
            }
            if self.rng.random() {
                parts.push(SettlePart::Value(at, self.frame(1)));
            }
            if self.rng.random() {
                parts.push(self.log_part(*receipt));
            }
        }
        let recent = self.receipts.last().map(|(_, receipt)| *receipt);
        let in_own_slots = recent.filter(|_| self.partition.0 == 0 && self.rng.random());
        parts.extend(in_own_slots.map(|receipt| self.log_part(receipt)));
        ControlOp::SettleWith(Settlement { settle, parts })
    }

    fn log_part(&mut self, receipt: Receipt) -> SettlePart {
        let tables = self.pair.machine.messages();
        let job = tables
            .job_id(receipt.position)
            .and_then(|id| tables.stored_job(id));
        let current = job.and_then(|job| job.values()[2]);
        if self.rng.random_ratio(1, 4) {
            return SettlePart::LogLeftOut(receipt);
        }
        let replaces = self.pick(&[None, current, Some(Offset(u64::MAX))]);
        SettlePart::Log(receipt, replaces, self.frame(7))
    }

    fn frame(&mut self, bytes: u32) -> Block {
        let at = self.rng.random_range(0..1 << 30);
        Block { at, bytes }
    }
}
