//! The caller, and dead letters of every kind of queue. A `kind` is `lane`, `message` or `realm`.

use laneway_wire::failures::LetterDetailsPage;
use laneway_wire::inspect::{Caller, ErrorGroups, ResolveRequest, ResolveResponse};
use laneway_wire::queues::PAGE_MAX;

use crate::path::{push_given, push_query};
use crate::{Client, ClientError};

impl Client {
    /// Who the broker takes the caller for, and in which project.
    pub async fn me(&self) -> Result<Caller, ClientError> {
        self.get("/v1/me").await
    }

    /// A page of dead letters grouped by queue, origin and error, largest group first.
    pub async fn error_groups(&self, offset: usize) -> Result<ErrorGroups, ClientError> {
        self.get(&format!("/v1/dead-letters?limit={PAGE_MAX}&offset={offset}"))
            .await
    }

    /// The largest groups of one queue or of all, in which errors may differ in their ids and numbers.
    pub async fn pattern_groups(
        &self,
        queue: Option<&str>,
        offset: usize,
    ) -> Result<ErrorGroups, ClientError> {
        let mut path = format!("/v1/dead-letters?groupBy=pattern&limit={PAGE_MAX}&offset={offset}");
        push_given(&mut path, [("queue", queue)]);
        self.get(&path).await
    }

    /// Like [`Self::letters_with_failures`], for only the error group with the id `group`.
    pub async fn letters_of_group(
        &self,
        kind: &str,
        queue: &str,
        group: &str,
        cursor: Option<&str>,
    ) -> Result<LetterDetailsPage, ClientError> {
        let mut path = page_path(kind, queue, cursor);
        push_query(&mut path, "group", group);
        self.get(&path).await
    }

    /// A page of the dead letters that one queue holds, newest first, with their recent failures.
    pub async fn letters_with_failures(
        &self,
        kind: &str,
        queue: &str,
        cursor: Option<&str>,
    ) -> Result<LetterDetailsPage, ClientError> {
        self.get(&page_path(kind, queue, cursor)).await
    }

    /// Returns the dead letter with this id to its source.
    pub async fn replay_letter(
        &self,
        kind: &str,
        queue: &str,
        id: &str,
    ) -> Result<ResolveResponse, ClientError> {
        self.post(&letters_path("replay", kind, queue), &only(id)).await
    }

    /// Deletes the dead letter with this id.
    pub async fn discard_letter(
        &self,
        kind: &str,
        queue: &str,
        id: &str,
    ) -> Result<ResolveResponse, ClientError> {
        self.post(&letters_path("discard", kind, queue), &only(id)).await
    }
}

fn page_path(kind: &str, queue: &str, cursor: Option<&str>) -> String {
    let mut path = letters_path("messages", kind, queue);
    push_query(&mut path, "limit", &PAGE_MAX.to_string());
    if let Some(cursor) = cursor {
        push_query(&mut path, "cursor", cursor);
    }
    path
}

fn letters_path(action: &str, kind: &str, queue: &str) -> String {
    let mut path = format!("/v1/dead-letters/{action}");
    push_query(&mut path, "kind", kind);
    push_query(&mut path, "queue", queue);
    path
}

fn only(id: &str) -> ResolveRequest {
    ResolveRequest {
        ids: Some(vec![id.to_owned()]),
        group: None,
        search: None,
        until: None,
        cursor: None,
    }
}
