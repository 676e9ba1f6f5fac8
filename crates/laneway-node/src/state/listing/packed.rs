//! Adds packed keys to a page. A pack's keys are spread over the whole order, so the first page reads about
//! one pack for each row, and a page far down reads them all.

use std::sync::Arc;

use laneway_core::messages::jobs::PackId;
use laneway_core::state::{KeyPack, PackedValue, Record};
use laneway_core::time::Stamps;
use laneway_raft::scan_blocking;
use laneway_replica::partition::PartitionHandle;

use super::{ListRecords, Listing};
use crate::api::{ErrorClass, RequestError};
use crate::routing::unreadable;
use crate::transactions::values::read_key_pack;

/// The frames that a partition reads for one page.
const READ_BYTES_MAX: u64 = 64 << 20;

pub(super) type Packs = Vec<(PackId, Arc<KeyPack>)>;
type Page = Listing<Arc<Record>>;

impl ListRecords {
    pub(super) async fn add_packed(
        self,
        partition: &PartitionHandle,
        page: Page,
        packs: Packs,
        now: Stamps,
    ) -> Result<Page, RequestError> {
        if packs.is_empty() {
            return Ok(page);
        }
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let merge = move || self.merge_packs(page, packs, now, |id| read_key_pack(&stores, id));
        scan_blocking(&*vfs, merge)
            .await
            .map_err(|error| unreadable(&error))?
    }

    fn merge_packs(
        &self,
        mut page: Page,
        mut packs: Packs,
        now: Stamps,
        read: impl Fn(PackId) -> Result<Vec<PackedValue>, RequestError>,
    ) -> Result<Page, RequestError> {
        packs.sort_unstable_by(|a, b| a.1.first.cmp(&b.1.first));
        let mut bytes = 0;
        for (id, pack) in packs {
            let first = pack.first.name();
            if page.next.as_deref().is_some_and(|next| next < first) {
                break;
            }
            if bytes >= READ_BYTES_MAX {
                // The page is complete only below the packs that were not read.
                page.rows.retain(|(name, _)| name.as_str() < first);
                page.next = Some(page.rows.last().ok_or_else(too_many)?.0.clone());
                break;
            }
            bytes += u64::from(pack.bytes);
            let entries = (0..=u16::MAX).zip(read(id)?);
            let listed = entries.filter(|(index, entry)| {
                pack.holds(*index) && entry.deadline > now.wall.0 && self.includes(&entry.key)
            });
            let rows = listed.map(|(index, entry)| (entry.key.name().to_owned(), entry.record(id, index)));
            let packed = Listing {
                rows: rows.collect(),
                next: None,
            };
            page = Listing::merge(vec![page, packed], self.limit, |_, _| {});
        }
        Ok(page)
    }
}

fn too_many() -> RequestError {
    RequestError {
        class: ErrorClass::Conflict,
        code: "search_incomplete",
        message: "the namespace has too many results of Celery on disk to list this far; read a result by its whole key, or list a prefix that has no results".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use laneway_core::ids::{Offset, Slot};
    use laneway_core::state::{Key, Kind, RecordId};
    use laneway_core::time::WallTime;

    use super::*;
    use crate::transactions::Fetch;

    /// Of three packs, which have the keys 0 and 3, 1 and 4, and 2 and 5. A page may read two.
    fn page(after: Option<&str>) -> Result<(Vec<String>, Option<String>), RequestError> {
        let entries = |id: PackId| {
            let entry = |number| PackedValue {
                key: Key::new(Kind::Kv, "ns", &format!("{number}")),
                deadline: RecordId::NEVER,
                version: 1,
                time: WallTime(0),
                value: Bytes::new(),
            };
            vec![entry(id.frame.0), entry(id.frame.0 + 3)]
        };
        let pack = |frame| {
            let (slot, frame) = (Slot(0), Offset(frame));
            let (id, bytes) = (PackId { slot, frame }, u32::try_from(READ_BYTES_MAX / 2).unwrap());
            (id, Arc::new(KeyPack::new(&entries(id), bytes).unwrap()))
        };
        let request = ListRecords {
            prefix: Key::new(Kind::Kv, "ns", ""),
            after: after.map(str::to_owned),
            limit: 10,
            fetch: Fetch::Nothing,
            room: 0,
        };
        let packs = [2, 0, 1].map(pack).into();
        let page = request.merge_packs(Listing::empty(), packs, Stamps::default(), |id| Ok(entries(id)))?;
        Ok((page.rows.into_iter().map(|(name, _)| name).collect(), page.next))
    }

    #[test]
    fn page_ends_before_an_unread_pack_or_fails() {
        assert_eq!(page(None), Ok((vec!["0".into(), "1".into()], Some("1".into()))));
        assert_eq!(page(Some("1")).unwrap_err().code, "search_incomplete");
    }
}
