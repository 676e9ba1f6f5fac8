//! The view across lane queues, message queues and tyo-mq realms.

use laneway_wire::inspect::{
    OverviewReport, QueueHistory, QueueReport, QueueReports, QueueWorkers, RealmSubscription,
    RealmSubscriptions,
};
use laneway_wire::queues::PAGE_MAX;
use serde::de::DeserializeOwned;

use crate::path::push_query;
use crate::{Client, ClientError};

impl Client {
    /// Totals, their history, and the ten queues that need attention most.
    pub async fn overview(&self) -> Result<OverviewReport, ClientError> {
        self.get("/v1/overview").await
    }

    /// All queues and realms that need attention, those with the most stuck lanes first.
    pub async fn queues_needing_attention(&self) -> Result<Vec<QueueReport>, ClientError> {
        let path = "/v1/overview/queues?attention=true&sort=stuck";
        self.all_offsets(path, |page: QueueReports| page.queues).await
    }

    /// The caller's queues or realms of one kind, or only the one named `queue`.
    #[doc(hidden)]
    pub async fn queue_reports(
        &self,
        kind: &str,
        queue: Option<&str>,
    ) -> Result<Vec<QueueReport>, ClientError> {
        let mut path = String::from("/v1/overview/queues");
        push_query(&mut path, "kind", kind);
        if let Some(queue) = queue {
            push_query(&mut path, "queue", queue);
        }
        self.all_offsets(&path, |page: QueueReports| page.queues).await
    }

    /// The last hour of a queue or realm. `kind` is `lane`, `message` or `realm`, and is needed if several
    /// have the name.
    pub async fn queue_history(&self, kind: Option<&str>, queue: &str) -> Result<QueueHistory, ClientError> {
        self.get(&history_path(kind, queue)).await
    }

    /// The same for the last day.
    pub async fn queue_history_of_day(
        &self,
        kind: Option<&str>,
        queue: &str,
    ) -> Result<QueueHistory, ClientError> {
        self.get(&(history_path(kind, queue) + "&window=day")).await
    }

    /// The live workers of a queue or realm. `kind` is as for [`Self::queue_history`].
    pub async fn queue_workers(&self, kind: Option<&str>, queue: &str) -> Result<QueueWorkers, ClientError> {
        let mut path = String::from("/v1/overview/workers");
        push_query(&mut path, "kind", kind.unwrap_or_default());
        push_query(&mut path, "queue", queue);
        let mut all: QueueWorkers = self.get(&format!("{path}&limit={PAGE_MAX}")).await?;
        if all.workers.len() < all.total {
            all.workers = self.all_offsets(&path, |page: QueueWorkers| page.workers).await?;
            all.total = all.workers.len();
        }
        Ok(all)
    }

    /// The durable subscriptions of a tyo-mq realm, largest backlog first.
    pub async fn realm_subscriptions(&self, realm: &str) -> Result<Vec<RealmSubscription>, ClientError> {
        let mut path = String::from("/v1/overview/subscriptions");
        push_query(&mut path, "queue", realm);
        self.all_offsets(&path, |page: RealmSubscriptions| page.subscriptions)
            .await
    }

    /// Reads every page of a route that pages by offset. `path` has a query already.
    async fn all_offsets<P: DeserializeOwned, T>(
        &self,
        path: &str,
        rows_of: fn(P) -> Vec<T>,
    ) -> Result<Vec<T>, ClientError> {
        let mut all = Vec::new();
        loop {
            let offset = all.len();
            all.extend(rows_of(
                self.get(&format!("{path}&limit={PAGE_MAX}&offset={offset}"))
                    .await?,
            ));
            if all.len() < offset + PAGE_MAX {
                return Ok(all);
            }
        }
    }
}

fn history_path(kind: Option<&str>, queue: &str) -> String {
    let mut path = String::from("/v1/overview/history");
    push_query(&mut path, "kind", kind.unwrap_or_default());
    push_query(&mut path, "queue", queue);
    path
}
