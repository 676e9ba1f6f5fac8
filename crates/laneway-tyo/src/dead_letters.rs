//! Dead letters: creating, listing, replaying and discarding them.

use std::sync::Arc;

use laneway_node::access::AuditAction;
use laneway_node::messages::{
    self, BATCH_MESSAGES_MAX, DeadLetterInfo, ErrorCode, PageRequest, Queue, Receipt, Replacement, WallTime,
};
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::error::{Error, Result};
use crate::fields::{Fields, Json, to_json};
use crate::ids::{iso_time, now_ms};
use crate::store::{Record, TTL_MS_DEFAULT, decode, encode, holds_dead_letters, queue_of, realm_of};
use crate::subscription::Subscription;

/// The actor of the admin's commands in the audit trail.
const ACTOR: &str = "tyo-mq";
const LIST_ENTRIES_MAX: usize = 10_000;
const LIST_BYTES_MAX: usize = 16 << 20;
/// Larger messages are moved alone, so that a batch fits into one log entry.
const BATCHED_BYTES_MAX: usize = 128 << 10;

/// Stored as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeadLetter {
    subscription: u128,
    pub(crate) entry: Entry,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: String,
    realm: String,
    event: String,
    consumer: String,
    pub(crate) message: Json,
    producer: String,
    created_at: String,
    expires_at: Option<u64>,
    reason: String,
    dead_lettered_at: String,
}

#[derive(Serialize)]
struct Listing<'a> {
    ok: bool,
    realm: Option<&'a str>,
    entries: Vec<Entry>,
    truncated: bool,
}

impl Broker {
    /// Takes each message with its receipt, its last attempt and how that ended. Idempotent.
    pub(crate) async fn dead_letter(
        &self,
        subscription: &Subscription,
        source: &Queue,
        messages: Vec<(Receipt, &Record, u32, &str)>,
    ) -> Result<()> {
        let queue = self.store.dead_letter_queue(&subscription.realm).await?;
        let mut transfers = Vec::new();
        for (receipt, record, attempt, cause) in messages {
            let entry = Entry {
                id: record.id.clone(),
                realm: subscription.realm.clone(),
                event: subscription.key(),
                consumer: subscription.consumer_id.clone(),
                message: record.envelope.clone(),
                producer: Fields::parse_stored(record.envelope.get())?.required(&["from"])?,
                created_at: iso_time(record.created_ms),
                expires_at: record
                    .ttl_ms
                    .map(|ttl_ms| record.created_ms.saturating_add(ttl_ms)),
                reason: format!("{cause} after {attempt} attempt(s)"),
                dead_lettered_at: iso_time(now_ms()),
            };
            let info = DeadLetterInfo {
                source: source.id,
                source_name: entry.consumer.clone(),
                at: WallTime(now_ms() * 1000),
                reason: entry.reason.clone(),
                receive_count: attempt,
            };
            transfers.push((
                receipt,
                encode(&DeadLetter {
                    subscription: subscription.id(),
                    entry,
                }),
                info,
            ));
        }
        let batches: Vec<_> = transfers
            .chunk_by(|a, b| {
                a.0.position.lane == b.0.position.lane && a.1.len().max(b.1.len()) <= BATCHED_BYTES_MAX
            })
            .collect();
        for batch in batches {
            let batch = batch
                .iter()
                .map(|(receipt, body, info)| {
                    (
                        *receipt,
                        Some(Replacement {
                            queue: &queue,
                            body: body.clone(),
                            ttl_ms: None,
                            dead_letter: Some(info.clone()),
                        }),
                    )
                })
                .collect();
            for () in self
                .store
                .messages
                .transfer(source, batch)
                .await?
                .into_iter()
                .flatten()
            {
                self.metrics.dead_lettered.count(&subscription.realm);
            }
        }
        Ok(())
    }

    pub(crate) async fn list_dead_letters(&self, realm: Option<&str>) -> Result<Json> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let mut collect = |letter: DeadLetter| {
            if entries.len() >= LIST_ENTRIES_MAX || bytes >= LIST_BYTES_MAX {
                return Some(letter);
            }
            bytes += letter.entry.message.get().len();
            entries.push(letter.entry);
            None
        };
        let truncated = self.scan(realm, &mut collect).await?.is_some();
        let (access, target) = (&self.store.access, realm.unwrap_or_default());
        access
            .record_for_adapter(ACTOR, AuditAction::Peek, target, "dlq_list")
            .await?;
        entries.sort_by(|a, b| a.dead_lettered_at.cmp(&b.dead_lettered_at));
        Ok(to_json(&Listing {
            ok: true,
            realm,
            entries,
            truncated,
        }))
    }

    /// Returns the id of the new message.
    pub(crate) async fn replay(&self, realm: Option<&str>, id: &str) -> Result<String> {
        let not_found = || Error::new(404, "DLQ message not found");
        let (source, receipt, letter) = self.find(realm, id).await?.ok_or_else(not_found)?;
        let queue = self.store.messages.queue(&queue_of(letter.subscription)).await?;
        let record = Record::new(letter.entry.message, Some(TTL_MS_DEFAULT));
        let replacement = Replacement {
            queue: &queue,
            body: encode(&record),
            ttl_ms: record.ttl_ms,
            dead_letter: None,
        };
        let replayed = self
            .store
            .messages
            .transfer(&source, vec![(receipt, Some(replacement))])
            .await;
        self.audit(
            &replayed,
            AuditAction::Redrive,
            &source,
            format!("dlq_replay {id}"),
        )
        .await;
        if replayed? != [Ok(())] {
            return Err(not_found());
        }
        self.metrics.queued.count(&letter.entry.realm);
        Ok(record.id)
    }

    pub(crate) async fn discard(&self, realm: Option<&str>, id: &str) -> Result<()> {
        if let Some((source, receipt, _)) = self.find(realm, id).await? {
            let discarded = self.store.messages.transfer(&source, vec![(receipt, None)]).await;
            self.audit(
                &discarded,
                AuditAction::Purge,
                &source,
                format!("dlq_discard {id}"),
            )
            .await;
            discarded?;
        }
        Ok(())
    }

    /// Records a change that may have taken effect.
    async fn audit<T: Sync>(
        &self,
        result: &std::result::Result<T, messages::Error>,
        action: AuditAction,
        queue: &Queue,
        detail: String,
    ) {
        if result
            .as_ref()
            .err()
            .is_none_or(|error| error.code == ErrorCode::OutcomeUnknown)
        {
            // The change cannot be undone, so an event that cannot be committed is only logged.
            let _ = self
                .store
                .access
                .record_for_adapter(ACTOR, action, realm_of(queue), &detail)
                .await;
        }
    }

    async fn find(&self, realm: Option<&str>, id: &str) -> Result<Option<(Arc<Queue>, Receipt, DeadLetter)>> {
        self.scan(realm, &mut |letter| (letter.entry.id == id).then_some(letter))
            .await
    }

    /// Visits each realm's dead letters, oldest first, until `visit` hands one back.
    async fn scan(
        &self,
        realm: Option<&str>,
        visit: &mut (dyn FnMut(DeadLetter) -> Option<DeadLetter> + Send),
    ) -> Result<Option<(Arc<Queue>, Receipt, DeadLetter)>> {
        for queue in self.store.queues().await? {
            if !holds_dead_letters(&queue) || realm.is_some_and(|realm| realm != realm_of(&queue)) {
                continue;
            }
            let mut request = PageRequest {
                limit: BATCH_MESSAGES_MAX,
                cursor: None,
            };
            loop {
                let page = self.store.messages.inspect(&queue, None, &request).await?;
                for (receipt, peeked) in page.items {
                    if let Some(letter) = visit(decode(&peeked.message.body)?) {
                        return Ok(Some((queue, receipt, letter)));
                    }
                }
                request.cursor = page.next_cursor;
                if request.cursor.is_none() {
                    break;
                }
            }
        }
        Ok(None)
    }
}
