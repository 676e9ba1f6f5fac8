//! Naming the damaged data that a request has skipped, in its body and in its warning.

use laneway_node::jobs::Damage;
use laneway_wire::workflows as wire;

use crate::error::ApiError;
use crate::queues::call::Call;
use crate::warning;

/// Call it after the listing, count or deletion, which may be the first to meet the damage.
pub(super) async fn skipped(call: &Call) -> Result<Option<wire::Damage>, ApiError> {
    let damage = call
        .jobs()
        .skipped_damage(call.caller().project())
        .await?
        .map(view);
    if let Some(damage) = &damage {
        warning::add(format!(
            "{damage}; see laneway ctl job delete --damaged --dry-run"
        ));
    }
    Ok(damage)
}

pub(super) fn view(damage: Damage) -> wire::Damage {
    let mut shown = wire::Damage::default();
    shown.partitions = damage.partitions.into_iter().map(|id| id.0).collect();
    (shown.records, shown.payloads) = (damage.records, damage.payloads);
    shown
}
