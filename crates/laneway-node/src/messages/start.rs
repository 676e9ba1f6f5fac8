//! Confirming the start of a job's last attempt.

use laneway_core::messages::Operation;
use laneway_core::messages::controls::ControlOp;

use crate::messages::leader::{Apply, Indexed};
use crate::messages::{Error, Messages, QueueRef, SettleError, validate};

impl Messages {
    /// Confirms that these deliveries start to run, and returns the results in request order. It is safe to
    /// repeat.
    pub async fn confirm_starts(
        &self,
        queue: &QueueRef,
        receipts: &[String],
    ) -> Result<Vec<Result<(), SettleError>>, Error> {
        validate::batch("receipts", receipts.len())?;
        let texts = receipts.iter().enumerate();
        let valid = &Vec::from_iter(texts.filter_map(|(index, text)| Some((index, text.parse().ok()?))));
        self.on_queue(queue, move |queue| async move {
            let start = |route, part: Vec<Indexed>| {
                let receipts = part.iter().map(|(_, receipt)| *receipt).collect();
                let start = Operation::Control(ControlOp::Start(receipts));
                self.apply_by(route, Apply::new(&queue, None, start))
            };
            let results = vec![Err(SettleError::Malformed); receipts.len()];
            self.apply_to_receipts(valid, results, start).await
        })
        .await
    }
}
