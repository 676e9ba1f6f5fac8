//! The links of a transaction. A link reads a stored message, and pushes a copy that keeps its ids.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{LaneId, Offset};
use laneway_node::access::Denied;
use laneway_node::lanes::{Annotations, LaneKey, Wanted};
use laneway_node::transactions::{Aborted, StateRequest, Transacted};
use laneway_node::{FetchRead, FetchRequest, PoppedMessage, PushItem, PushReply, Rollback, TransactRequest};
use laneway_wire::limits::TRANSACTION_BYTES_MAX;
use laneway_wire::state::{LINKS_MAX, LinkOperation, LinkResult, LinkSource, RawOperations};
use laneway_wire::{Object, TransactionRequest};

use super::messages::Kind;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::gateway::body::Received;
use crate::json;
use crate::names::{checked_lane, quoted};
use crate::queen::headers;

/// The type of the operation.
pub(super) const LINK: &str = "link";

#[derive(Debug)]
pub(in crate::queen) struct Link {
    source: LaneKey,
    offset: Offset,
    /// Until the source is read, it has only the target, the transaction id and the link's own headers.
    pub(in crate::queen) copy: PushItem,
    pub(super) is_duplicate: bool,
}

/// The reason and the text of a rollback.
type Refusal = (&'static str, String);

/// Reads the links in a second pass.
pub(super) fn parse(body: &[u8], given: &TransactionRequest<'_>) -> Result<Vec<Link>, ApiError> {
    let operations = given.operations.iter().flatten().enumerate();
    let places = operations.filter_map(|(at, Object(operation))| {
        operation
            .kind
            .as_deref()?
            .eq_ignore_ascii_case(LINK)
            .then_some(at)
    });
    let places = Vec::from_iter(places);
    if places.is_empty() {
        return Ok(Vec::new());
    }
    if places.len() > LINKS_MAX {
        let text = format!("a transaction can have at most {LINKS_MAX} links; nothing was done");
        return Err(ApiError::bad_request(text));
    }
    let raw = json::parse::<RawOperations<'_>>(body)?
        .operations
        .unwrap_or_default();
    let links = places.into_iter().map(|at| {
        Link::parse(raw.get(at).map_or("", |raw| raw.get()))
            .map_err(|error| ApiError::bad_request(format!("operations[{at}]: {}", error.failure().message)))
    });
    links.collect()
}

impl Link {
    /// A link to the lane of `copy`. `own_lane` has the source if `from` names no lane.
    pub(in crate::queen) fn new(
        mut copy: PushItem,
        from: LinkSource,
        own_lane: Option<LaneId>,
    ) -> Result<Self, ApiError> {
        let source = match (from.partition_id, from.queue) {
            (Some(id), _) => id.parse::<LaneId>().ok().map(LaneKey::Id),
            (None, Some(queue)) => {
                let lane = checked_lane(&queue, from.partition.as_deref())?;
                Some(LaneKey::Name(Arc::<str>::from(queue), lane.into()))
            }
            (None, None) => own_lane.map(LaneKey::Id),
        };
        let no_source = || ApiError::bad_request("a link needs the partitionId of a pop, or a queue");
        copy.transaction_id = from.transaction_id.into();
        Ok(Self {
            source: source.ok_or_else(no_source)?,
            offset: Offset(from.offset),
            copy,
            is_duplicate: false,
        })
    }

    fn parse(operation: &str) -> Result<Self, ApiError> {
        let link: LinkOperation = json::parse(operation.as_bytes())?;
        let mut copy = PushItem {
            queue: link.queue.as_str().into(),
            lane: checked_lane(&link.queue, link.partition.as_deref())?.into(),
            transaction_id: "".into(),
            trace_id: None,
            producer: None,
            payload: Bytes::new(),
        };
        headers::attach(&mut copy, link.headers.as_deref())?;
        Self::new(copy, link.from.0, None)
    }

    /// The id of the source, once that has been read.
    pub(in crate::queen) fn message_id(&self) -> Option<String> {
        self.copy.annotations().id.map(|id| id.to_string())
    }

    /// Makes the copy of `message`, with the link's headers over its own.
    fn fill(&mut self, message: &PoppedMessage) -> Result<(), ApiError> {
        let mut merged: BTreeMap<String, String> = BTreeMap::new();
        for text in [message.annotations().headers, self.copy.annotations().headers]
            .into_iter()
            .flatten()
        {
            merged.extend(json::parse::<BTreeMap<String, String>>(text.as_bytes())?);
        }
        (self.copy.payload, self.copy.trace_id) = (message.payload.clone(), message.trace_id);
        self.copy.set_annotations(Annotations {
            id: Some(message.id),
            ..message.annotations()
        });
        let merged = serde_json::value::to_raw_value(&merged).expect("plain data is JSON");
        headers::attach(&mut self.copy, Some(&merged))
    }

    fn refusal(&self, reason: &'static str, what: &str) -> Refusal {
        let (offset, id) = (self.offset.0, quoted(&self.copy.transaction_id));
        let text = format!(
            "{reason}: the link of {id} finds {what} at offset {offset}; the transaction is rolled back, nothing was done"
        );
        (reason, text)
    }

    pub(super) fn result(&self, index: usize) -> LinkResult {
        LinkResult::Link {
            index,
            success: true,
            transaction_id: self.copy.transaction_id.to_string(),
            message_id: self.message_id().unwrap_or_default(),
            queue_name: self.copy.queue.to_string(),
            duplicate: self.is_duplicate,
        }
    }
}

/// Reads the links' sources, and charges them to the request. If a source's queue is encrypted, so are the
/// transaction's pushes.
pub(in crate::queen) async fn read_sources(
    gateway: &Gateway,
    received: &mut Received,
    links: &mut [Link],
    state: &mut StateRequest,
) -> Result<Result<(), Refusal>, ApiError> {
    let mut unread = match find_sources(gateway, links).await? {
        Ok(reads) => Vec::from_iter(links.iter_mut().zip(reads)),
        Err(refusal) => return Ok(Err(refusal)),
    };
    let mut total_bytes = received.bytes.len();
    // A fetch leaves out what does not fit, and always has room for one message.
    while !unread.is_empty() {
        let request = FetchRequest {
            reads: unread.iter().map(|(_, read)| read.clone()).collect(),
            wait: Duration::ZERO,
            bytes_min: 0,
        };
        let fetched = gateway.node.fetch(request, std::future::pending::<()>()).await?;
        let is_empty = fetched.iter().all(|found| found.messages.is_empty());
        for ((link, read), found) in std::mem::take(&mut unread).into_iter().zip(fetched) {
            let message = match found.messages.first() {
                Some(message) if message.offset == link.offset => message,
                None if !is_empty => {
                    unread.push((link, read));
                    continue;
                }
                _ => return Ok(Err(link.refusal("source_gone", "no message"))),
            };
            if *message.transaction_id != *link.copy.transaction_id {
                return Ok(Err(link.refusal("source_mismatch", "another transaction id")));
            }
            link.fill(message)?;
            // A message without a transaction id of its own has no dedup row that would say so.
            link.is_duplicate = (&read.queue, &read.lane) == (&link.copy.queue, &link.copy.lane);
            let queue = gateway.node.known_queue(&read.queue);
            state.encrypts |= queue.is_some_and(|row| row.settings.encryption_enabled);
            let bytes = message.payload.len() + link.copy.producer.as_deref().map_or(0, str::len);
            total_bytes += bytes;
            if total_bytes > TRANSACTION_BYTES_MAX {
                let what = "the transaction with its linked messages";
                return Err(ApiError::too_large_for(what, total_bytes, TRANSACTION_BYTES_MAX));
            }
            gateway.bodies.charge(received, bytes as u64)?;
        }
    }
    Ok(Ok(()))
}

/// One read for each link. Checks that the caller may use the queues of the sources.
async fn find_sources(
    gateway: &Gateway,
    links: &[Link],
) -> Result<Result<Vec<FetchRead>, Refusal>, ApiError> {
    let caller = gateway.principal();
    let lookups = Vec::from_iter(links.iter().map(|link| (link.source.clone(), Wanted::Nothing)));
    let located = gateway.node.locate(&lookups, "a link").await?;
    let mut reads = Vec::with_capacity(links.len());
    for (link, found) in links.iter().zip(located) {
        let Some(found) = found else {
            // A caller with queue patterns must not learn which lanes other queues have.
            match &link.source {
                LaneKey::Name(queue, _) => caller.check_queue(queue)?,
                LaneKey::Id(_) if caller.has_patterns() => return Err(Denied::Queue.into()),
                LaneKey::Id(_) => {}
            }
            return Ok(Err(link.refusal("source_gone", "no message")));
        };
        caller.check_queue(&found.queue)?;
        reads.push(FetchRead {
            queue: found.queue,
            lane: found.lane,
            from: link.offset,
            bytes_max: 1,
        });
    }
    Ok(Ok(reads))
}

/// Where a push of the merged request comes from.
#[derive(Clone, Copy)]
enum Origin {
    Push(usize),
    Link(usize),
}

/// Runs `request` with the copies among its pushes. The outcome speaks only of the request's own pushes.
///
/// A duplicate rolls a transaction back, so it is run again without the links that are duplicates.
pub(in crate::queen) async fn transact_with_links(
    gateway: &Gateway,
    request: &TransactRequest,
    state: &StateRequest,
    order: &[Kind],
    links: &mut [Link],
) -> Result<Transacted, ApiError> {
    if links.is_empty() {
        return Ok(gateway.node.state().transact(request, state).await?);
    }
    loop {
        let (mut next_push, mut next_link) = (0_usize.., 0_usize..);
        let origins = Vec::from_iter(order.iter().filter_map(|kind| {
            match kind {
                Kind::Push => next_push.next().map(Origin::Push),
                Kind::Link => next_link
                    .next()
                    .filter(|at| !links[*at].is_duplicate)
                    .map(Origin::Link),
                _ => None,
            }
        }));
        let mut merged = request.clone();
        merged.pushes = Vec::from_iter(origins.iter().map(|origin| match *origin {
            Origin::Push(at) => request.pushes[at].clone(),
            Origin::Link(at) => links[at].copy.clone(),
        }));
        let mut transacted = gateway.node.state().transact(&merged, state).await?;
        match &mut transacted.outcome {
            Ok(committed) => {
                for (origin, reply) in origins.iter().zip(std::mem::take(&mut committed.pushes)) {
                    match *origin {
                        Origin::Push(_) => committed.pushes.push(reply),
                        Origin::Link(at) => links[at].is_duplicate = matches!(reply, PushReply::Duplicate(_)),
                    }
                }
            }
            Err(Aborted::Lanes(Rollback::Duplicate { place })) => match origins[*place] {
                Origin::Push(at) => *place = at,
                Origin::Link(at) => {
                    links[at].is_duplicate = true;
                    find_duplicates(gateway, links).await?;
                    continue;
                }
            },
            Err(_) => {}
        }
        return Ok(transacted);
    }
}

/// Marks all duplicates at once, because a rollback names only the first.
async fn find_duplicates(gateway: &Gateway, links: &mut [Link]) -> Result<(), ApiError> {
    let lookups = Vec::from_iter(links.iter().map(|Link { copy, .. }| {
        let target = LaneKey::Name(Arc::clone(&copy.queue), Arc::clone(&copy.lane));
        (target, Wanted::Duplicate(Arc::clone(&copy.transaction_id)))
    }));
    let located = gateway.node.locate(&lookups, "a link").await?;
    for (link, found) in links.iter_mut().zip(located) {
        link.is_duplicate |= found.is_some_and(|found| found.offset.is_some());
    }
    Ok(())
}
