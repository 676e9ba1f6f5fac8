//! Finds the series that the next point continues.

use laneway_core::time::WallTime;
use laneway_node::backup::Moment;

use crate::Head;

/// An unbroken run of points.
#[derive(Clone, Debug)]
pub(super) struct Series {
    pub(super) id: u64,
    /// The last shipped index of each partition, then of the catalog.
    pub(super) shipped: Vec<u64>,
    /// The cluster's quorum recoveries when the series began. Every record of the series has the same.
    pub(super) note: String,
    /// The time of its newest point or base.
    pub(super) newest_at: WallTime,
    /// The time of its newest base. Without one, nothing of it can be restored.
    pub(super) base_at: Option<WallTime>,
}

impl Series {
    /// A new series, whose first base is at `moment`.
    pub(super) fn begin(moment: &Moment, note: &str) -> Self {
        Self {
            id: rand::random(),
            shipped: moment.indexes.clone(),
            note: note.to_owned(),
            newest_at: moment.at,
            base_at: None,
        }
    }

    /// The series of the cluster's newest point or base, and the number of that record.
    pub(super) fn newest(head: &Head, cluster: u64) -> Option<(Self, u64)> {
        let point = head.point().filter(|(record, _)| record.cluster == cluster);
        let base = head.base().filter(|(record, _)| record.cluster == cluster);
        let of_point = point.map(|(record, point)| {
            let series = Self {
                id: point.series,
                shipped: point.to.clone(),
                note: point.note.clone(),
                newest_at: record.time,
                base_at: None,
            };
            (series, record.number)
        });
        let of_base = base.map(|(record, base)| {
            let series = Self {
                id: base.series,
                shipped: base.indexes.clone(),
                note: base.note.clone(),
                newest_at: record.time,
                base_at: Some(record.time),
            };
            (series, record.number)
        });
        match (of_point, of_base) {
            (Some((point, number)), Some((base, base_number))) if point.id == base.id => {
                let series = Self {
                    newest_at: point.newest_at.max(base.newest_at),
                    base_at: base.base_at,
                    ..point
                };
                Some((series, number.max(base_number)))
            }
            (point, base) => point.into_iter().chain(base).max_by_key(|(_, number)| *number),
        }
    }

    /// Whether logs that end at `indexes` continue what was shipped. After a growth or a recovery they do
    /// not.
    pub(super) fn leads_to(&self, indexes: &[u64], note: &str) -> bool {
        self.has_same_logs(indexes, note) && self.shipped.iter().zip(indexes).all(|(from, to)| from <= to)
    }

    /// Whether a moment at `indexes` lies in the logs that this series ships, before or after its newest
    /// point.
    pub(super) fn has_same_logs(&self, indexes: &[u64], note: &str) -> bool {
        self.note == note && self.shipped.len() == indexes.len()
    }
}

/// What the records of a series say about the cluster's quorum recoveries.
pub(super) fn note(recoveries: u64) -> String {
    format!("recoveries {recoveries:016x}")
}
