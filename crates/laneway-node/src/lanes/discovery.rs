//! Pops that find their queues by namespace or task.

use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogMachine, Discovery};
use laneway_core::settings::{GroupStart, QUEUE_MODE_GROUP};
use tokio::time::Instant;

use super::Lanes;
use crate::api::{ErrorClass, ErrorCode, RequestError};

impl Lanes {
    /// Names of the queues that such a pop may take from. That the group discovers them is kept, so that it gets everything that is
    /// pushed to those made from now on.
    pub(super) async fn discovered(
        &self,
        by: Discovery<'_>,
        group: &Arc<str>,
        leader_by: Instant,
    ) -> Result<Vec<Arc<str>>, RequestError> {
        let find = |catalog: &CatalogMachine| {
            let (mut found, mut is_known) = (Vec::new(), catalog.discovers(by, group));
            for row in catalog.queues().filter(|row| by.finds(row)) {
                is_known &= catalog.group(row.id, group).is_some();
                found.push(row.name.as_str().into());
            }
            (found, is_known)
        };
        let (found, is_known) = find(&self.replicas.catalog.machine());
        if is_known || **group == *QUEUE_MODE_GROUP {
            return Ok(found);
        }
        // Also when the group is new to a queue only: what is known here of its discoveries may be out of date.
        self.keep_discovery(by, group, leader_by).await?;
        let (found, _) = find(&self.replicas.catalog.machine());
        Ok(found)
    }

    /// Keeps since when the group discovers queues by this. The catalog here then has every queue made before.
    async fn keep_discovery(
        &self,
        by: Discovery<'_>,
        group: &str,
        leader_by: Instant,
    ) -> Result<(), RequestError> {
        let queue = by.queue();
        let command = CatalogCommand::RegisterGroup {
            queue: queue.clone(),
            group: group.to_owned(),
            start: GroupStart::Beginning,
        };
        match self.router.propose_to_catalog_by(leader_by, command).await {
            Ok(kept) => self.router.catalog_reaches(kept.answer.1).await,
            Err(error) if !error.is(ErrorCode::LimitReached) => Err(error),
            Err(_) if self.replicas.catalog.machine().queue(&queue).is_some() => {
                let message = "as many consumer groups as groups_max allows pop by this namespace and task; delete those that are gone, or raise it";
                Err(RequestError::of(
                    ErrorClass::Overloaded,
                    ErrorCode::LimitReached,
                    message,
                ))
            }
            // There is no room for another queue, so there will be none to miss anything of.
            Err(_) => Ok(()),
        }
    }

    /// Forgets by what the group discovers queues.
    pub(super) async fn forget_discoveries(&self, group: &str) -> Result<(), RequestError> {
        let known: Vec<String> = {
            let catalog = self.replicas.catalog.machine();
            let hidden = catalog.queues().filter(|row| Discovery::is_queue(&row.name));
            let known = hidden.filter(|row| catalog.group(row.id, group).is_some());
            known.map(|row| row.name.clone()).collect()
        };
        for queue in known {
            let group = group.to_owned();
            self.router
                .propose_to_catalog(CatalogCommand::DeleteGroup { queue, group })
                .await?;
        }
        Ok(())
    }
}
