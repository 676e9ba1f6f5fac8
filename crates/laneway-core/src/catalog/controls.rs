//! The controls of lane queues. They have a row of their own, so `Configure` never resets them.

use super::{CatalogMachine, CatalogReply, CatalogRowKey, Changed};
use crate::controls::{Controls, ControlsPatch, ControlsRow};
use crate::ids::QueueId;
use crate::parking::ParkingRow;

impl CatalogMachine {
    pub fn controls(&self, queue: QueueId) -> Controls {
        self.tables
            .controls
            .get(&queue)
            .map(|row| row.controls)
            .unwrap_or_default()
    }

    /// Whether the controls of any live queue were ever changed.
    pub fn has_controls(&self) -> bool {
        !self.tables.controls.is_empty()
    }

    pub(super) fn set_controls(&mut self, queue: QueueId, patch: ControlsPatch) -> CatalogReply {
        let old = self.controls(queue);
        let controls = patch.apply(old);
        if controls != old && self.tables.queues.contains_key(&queue) {
            let version = self.next_version();
            self.touch(CatalogRowKey::Controls(queue));
            if let Some(replaced) = self
                .tables
                .controls
                .insert(queue, ControlsRow { controls, version })
            {
                self.changes.remove(&replaced.version);
            }
            self.changes.insert(version, Changed::Controls(queue));
        }
        CatalogReply::Done
    }

    /// Whether a message of this lane queue that spends its retries parks its lane.
    pub fn parks(&self, queue: QueueId) -> bool {
        self.tables.parking.get(&queue).is_some_and(|row| row.parks)
    }

    pub(super) fn set_parking(&mut self, queue: QueueId, parks: bool) -> CatalogReply {
        if parks != self.parks(queue) && self.tables.queues.contains_key(&queue) {
            let version = self.next_version();
            self.touch(CatalogRowKey::Parking(queue));
            if let Some(replaced) = self.tables.parking.insert(queue, ParkingRow { parks, version }) {
                self.changes.remove(&replaced.version);
            }
            self.changes.insert(version, Changed::Parking(queue));
        }
        CatalogReply::Done
    }

    pub(super) fn remove_controls(&mut self, queue: QueueId) {
        if let Some(row) = self.tables.parking.get(&queue) {
            self.changes.remove(&row.version);
            self.remove_row(CatalogRowKey::Parking(queue));
        }
        if let Some(row) = self.tables.controls.get(&queue) {
            self.changes.remove(&row.version);
            self.remove_row(CatalogRowKey::Controls(queue));
        }
    }
}
