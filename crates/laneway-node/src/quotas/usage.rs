//! The usage of all projects at once, for metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::admit::topics::holder_of;
use super::measure::{self, Measure, Share};
use super::schedule_runs::SCHEDULE_RUNS;
use super::{DEFAULT_PROJECT, Quota, Quotas, is_project_name};
use crate::api::RequestError;
use crate::routing::AtLeader;
use crate::routing::partial::counts_are_partial;

/// Adding up stored bytes visits every lane, so scrapes share one measurement for this long.
const FRESH_FOR: Duration = Duration::from_secs(60);

/// One quota of one project.
#[derive(Clone, Debug)]
pub struct QuotaUsage {
    pub project: String,
    /// Its name in the API.
    pub quota: &'static str,
    pub used: u64,
    pub limit: Option<u64>,
}

/// The last measurement that covered every partition.
#[derive(Debug)]
pub(super) struct Measured {
    at: Instant,
    request: MeasureProjects,
    totals: Vec<Share>,
}

impl Quotas {
    /// Covers the projects that have queues or limits. Stored bytes are measured only where they are limited.
    pub(crate) async fn usage(&self) -> Result<Vec<QuotaUsage>, RequestError> {
        let request = self.usage_request();
        let totals = self.totals(&request).await?;
        let mut all = Vec::new();
        let (mut projects, mut held) = (Vec::new(), BTreeMap::new());
        for (measure, total) in request.0.into_iter().zip(totals) {
            if is_project_name(&measure.project) {
                projects.push((measure, total));
            } else {
                held.insert(measure.project, total.bytes);
            }
        }
        for (Measure { project, with_bytes }, total) in projects {
            let of_topics = self.topic_bytes(&project) + held.get(&holder_of(&project)).unwrap_or(&0);
            all.push(QuotaUsage {
                project: project.clone(),
                quota: SCHEDULE_RUNS,
                used: self.schedule_runs_used(&project),
                limit: self.schedule_runs_limit(&project),
            });
            let limits = self.limits(&project);
            let catalog = self.router.replicas.catalog.machine();
            for quota in Quota::ALL {
                let used = match quota {
                    Quota::Queues => measure::queue_count(&catalog, &project),
                    Quota::Subscriptions => measure::subscription_count(&catalog, &project),
                    Quota::Lanes => total.lanes,
                    Quota::StoredBytes if with_bytes => total.bytes + of_topics,
                    Quota::StoredBytes => continue,
                };
                all.push(QuotaUsage {
                    project: project.clone(),
                    quota: quota.as_str(),
                    used,
                    limit: limits[quota],
                });
            }
        }
        Ok(all)
    }

    fn usage_request(&self) -> MeasureProjects {
        let mut projects: BTreeSet<String> = self.projects().into_iter().collect();
        projects.insert(DEFAULT_PROJECT.to_owned());
        let catalog = self.router.replicas.catalog.machine();
        projects.extend(catalog.messages().queues().map(|queue| queue.project.clone()));
        drop(catalog);
        projects.retain(|project| is_project_name(project));
        let measure = |project: String| Measure {
            with_bytes: self.limits(&project)[Quota::StoredBytes].is_some(),
            project,
        };
        let mut all: Vec<Measure> = projects.into_iter().map(measure).collect();
        let of_holder = |own: &Measure| Measure {
            project: holder_of(&own.project),
            with_bytes: true,
        };
        let holders: Vec<Measure> = all.iter().filter(|own| own.with_bytes).map(of_holder).collect();
        all.extend(holders);
        MeasureProjects(all)
    }

    async fn totals(&self, request: &MeasureProjects) -> Result<Vec<Share>, RequestError> {
        if let Some(last) = &*self.last_usage.lock()
            && last.request == *request
            && last.at.elapsed() < FRESH_FOR
        {
            return Ok(last.totals.clone());
        }
        let mut totals = vec![Share::default(); request.0.len()];
        for shares in self.router.ask_all(request.clone()).await? {
            for (total, share) in totals.iter_mut().zip(shares) {
                total.lanes += share.lanes;
                total.bytes += share.bytes;
            }
        }
        if !counts_are_partial() {
            *self.last_usage.lock() = Some(Measured {
                at: Instant::now(),
                request: request.clone(),
                totals: totals.clone(),
            });
        }
        Ok(totals)
    }
}

/// Measures several projects in one call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MeasureProjects(Vec<Measure>);

impl AtLeader for MeasureProjects {
    const WRITES: bool = false;
    type Answer = Vec<Share>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Vec<Share>, RequestError> {
        let mut shares = Vec::with_capacity(self.0.len());
        for measure in self.0 {
            shares.push(measure.run(replicas, group).await?);
        }
        Ok(shares)
    }
}
