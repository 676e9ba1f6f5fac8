//! Uploads the entries between two moments.

use laneway_core::ids::PartitionId;

use super::{Context, Failure};
use crate::record::reaches;
use crate::{Data, Head};

/// Ships the entries after `from` up to `to`, one batch at a time. `None` if some were purged.
pub(super) async fn upload(
    context: &Context,
    head: &Head,
    from: &[u64],
    to: &[u64],
) -> Result<Option<Data>, Failure> {
    debug_assert!(reaches(to, from), "a point never goes back in a log");
    let archive = context.node.archive();
    let mut writer = context.chain.point_writer(head, archive.cluster_id());
    let partitions = (0..).map(PartitionId).take(to.len().saturating_sub(1));
    for (group, (from, to)) in partitions.chain([PartitionId::CATALOG]).zip(from.iter().zip(to)) {
        let mut left = from + 1..to + 1;
        while !left.is_empty() {
            let Some(entries) = archive.entries(group, left.clone()).await? else {
                return Ok(None);
            };
            left.start += entries.len() as u64;
            writer.write_entries(group, entries).await?;
        }
    }
    Ok(Some(writer.finish().await?))
}
