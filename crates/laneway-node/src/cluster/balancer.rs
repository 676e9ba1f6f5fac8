//! Moves leaders off a busy node. It runs on the catalog's leader and only records an override, which the
//! partition's leader then follows (`maintenance.rs`).

mod planner;

use super::Cluster;
use super::load::{NodeLoad, WINDOW};
use super::overrides::LeaderOverrides;
use crate::api::RequestError;
use crate::background::Next;

impl Cluster {
    /// `samples` has the latest surveys since the last move, oldest first.
    pub(super) async fn balance(&self, samples: &mut Vec<Vec<NodeLoad>>) -> Result<Next, RequestError> {
        self.forget_removed_nodes().await?;
        let overrides = self.overrides();
        if overrides.balance_above() == 0 {
            samples.clear();
            return Ok(Next::after(WINDOW));
        }
        let mut sample = self.survey_load().await;
        let health = self.health();
        sample.retain(|load| self.is_fit_to_lead(load.node, health));
        for (id, load) in sample.iter_mut().flat_map(|node| &mut node.led) {
            let preferred = self.override_of(&overrides, *id, health);
            let is_free = overrides
                .pinned
                .get(id)
                .is_none_or(|node| Some(*node) != preferred);
            load.voters.retain(|node| is_free && self.is_assigned(*id, *node));
        }
        if samples.len() == planner::SAMPLES {
            samples.remove(0);
        }
        samples.push(sample);
        if let Some(planned) = planner::plan(samples, overrides.balance_above().into()) {
            samples.clear();
            let planner::Move { partition, from, to } = planned;
            tracing::info!(%partition, from, to, "moving a leader off a busy node");
            let record = |overrides: &mut LeaderOverrides| {
                overrides.moved.insert(partition, to);
            };
            self.edit_overrides(&record).await?;
        }
        Ok(Next::after(WINDOW))
    }
}
