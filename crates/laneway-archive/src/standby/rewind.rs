//! Finds where a standby continues after records that it has applied were deleted.
//!
//! The archiver then uses their numbers again, for points that begin before the standby's position and end
//! after it.

use laneway_node::follower::Progress;

use crate::record::reaches;
use crate::{Chain, Error, Head};

/// The number after which to read the records again; `None` if that would not help.
pub(super) async fn find(chain: &Chain, head: &Head, own: &Progress) -> Result<Option<u64>, Error> {
    let indexes: Vec<_> = own.last_indexes.iter().map(|(_, index)| *index).collect();
    let last = own.record.min(head.number());
    let mut link = Some(last).filter(|last| *last > 0);
    while let Some(record) = chain.follow(link, |links| links.point, &mut None).await? {
        let Some(point) = record.point().filter(|point| point.series == own.series) else {
            break;
        };
        if reaches(&indexes, &point.from) {
            let is_new = record.time > own.at && reaches(&point.to, &indexes);
            let number = if is_new { record.number - 1 } else { last };
            return Ok((number < own.record).then_some(number));
        }
        link = record.before.point;
    }
    Ok(None)
}
