//! Gives the generator's commands costs, charges and longest waits.

use std::sync::Arc;

use laneway_core::messages::controls::{ControlOp, OnDuplicate};
use laneway_core::messages::costs::JobCost;
use laneway_core::messages::jobs::Keep;
use laneway_core::messages::settlement::SettlePart;
use laneway_core::messages::{Flag, MessageCommand, Operation, QueuePatch, ReceivePlan};
use rand::Rng;

use super::generator::Generator;

impl Generator {
    pub(super) fn draw_with_costs(&mut self) -> MessageCommand {
        let mut command = self.next_command();
        match &mut command {
            MessageCommand::PutQueue(queue) if self.rng.random_ratio(3, 4) => {
                let mut patch = QueuePatch::default();
                patch.set_flag(Flag::Costs, true);
                let entries = patch
                    .metadata
                    .into_iter()
                    .filter_map(|(key, text)| Some((key, text?)));
                Arc::make_mut(queue).settings.metadata.extend(entries);
            }
            MessageCommand::Queue { operation, .. } => self.add_costs(operation),
            _ => {}
        }
        command
    }

    fn add_costs(&mut self, operation: &mut Operation) {
        let grant = ReceivePlan::from_stored(operation.clone()).and_then(|plan| plan.grant);
        if let Some(grant) = grant.filter(|_| self.rng.random_ratio(1, 10)) {
            *operation = Operation::Control(ControlOp::Debt(grant));
        }
        match operation {
            Operation::Control(ControlOp::SendKept(_, items, keeps)) => {
                for item in items
                    .iter_mut()
                    .filter(|it| it.unique == Some(OnDuplicate::Replace))
                {
                    item.unique = Some(OnDuplicate::ReplaceWithin(self.pick(&[1, 3, 100])));
                }
                for keep in keeps {
                    if let Keep::Detailed(_, options) = keep {
                        options.spec.cost = JobCost::of(self.pick(&[None, Some(2), Some(3), Some(9)]));
                    }
                }
            }
            Operation::Control(ControlOp::SettleWith(settlement)) => {
                for (receipt, _) in &settlement.settle.receipts {
                    // A second charge corrects the first.
                    for _ in 0..self.pick(&[0, 1, 1, 2]) {
                        settlement
                            .parts
                            .push(SettlePart::Charge(*receipt, self.pick(&[0, 1, 3, 12])));
                    }
                }
            }
            _ => {}
        }
    }
}
