//! Routes that list and free stuck lanes and blocked FIFO groups.
//!
//! What an action selects is in the query, because the audit trail records the URI.

use super::Kind::{Boolean, Number, Text};
use super::queues::LIMIT;
use super::{Operation, Parameter, describe, doc};
use crate::stuck::{
    CorrectedPayload, DeletedMessages, HeadResult, LaneHead, ParkedGroups, ResumedLanes, StuckLanes,
    SubscriptionRetry,
};

const KIND: Parameter = (
    "kind",
    Text,
    "lane or message. Needed only if queues of both kinds have the name.",
);
const QUEUE: Parameter = ("queue", Text, "Exact name of the queue.");
const ONE_QUEUE: Parameter = ("queue", Text, "Required. Exact name of the queue.");
const SEARCH: Parameter = (
    "search",
    Text,
    "Text in the error or the lane's name, in any letter case.",
);
const GROUP: Parameter = ("group", Text, "Id of an error group.");
const GROUP_BY: Parameter = (
    "groupBy",
    Text,
    "error, or pattern to ignore the ids and numbers in errors. Default: error.",
);
const STATE: Parameter = (
    "state",
    Text,
    "Only this state. leased also finds first deliveries.",
);
const SKIP: Parameter = ("offset", Number, "Number of rows to skip, at most 10,000.");
const UNTIL: Parameter = ("until", Text, "Only lanes that parked at or before this time.");
const LANE: Parameter = ("lane", Text, "The lane or FIFO group. Required in a lane queue.");
const CONSUMER_GROUP: Parameter = ("consumerGroup", Text, "Needed if a lane queue has several.");
const OFFSET: Parameter = ("offset", Number, "The message's offset, or seq.");
const MESSAGE_ID: Parameter = (
    "messageId",
    Text,
    "The message's id; in a lane queue, its transaction id.",
);
const DRY_RUN: Parameter = ("dryRun", Boolean, "Changes nothing.");
const WITH_EARLIER: Parameter = (
    "withEarlier",
    Boolean,
    "Lane queue: also deletes the lane's earlier messages.",
);
const ACTION: &[Parameter] = &[KIND, ONE_QUEUE, LANE, CONSUMER_GROUP, OFFSET, MESSAGE_ID, DRY_RUN];

#[doc(hidden)]
#[macro_export]
macro_rules! stuck_routes { ($expand:ident) => { $expand! {
    get "/v1/lanes/stuck" => inspect::stuck::list, QueuesList, "inspect",
        doc("List stuck lanes and blocked FIFO groups")
            .query(&[KIND, QUEUE, STATE, SEARCH, GROUP, LIMIT, SKIP]).json::<StuckLanes>();
    get "/v1/lanes/parked" => inspect::stuck::parked, QueuesList, "inspect",
        doc("Group parked lanes by error")
            .query(&[KIND, QUEUE, SEARCH, GROUP, GROUP_BY, LIMIT, SKIP]).json::<ParkedGroups>();
    post "/v1/lanes/parked/resume" => inspect::stuck::resume_all, RedrivesStart, "replay",
        doc("Resume all parked lanes that match")
            .query(&[KIND, QUEUE, SEARCH, GROUP, UNTIL, DRY_RUN]).json::<ResumedLanes>();
    get "/v1/lanes/head" => inspect::stuck::head, Peek, "peek",
        doc("Get the head of a lane with its payload")
            .query(&[KIND, ONE_QUEUE, LANE, CONSUMER_GROUP, OFFSET, MESSAGE_ID]).json::<LaneHead>();

    post "/v1/lanes/retry" => inspect::stuck::retry, RedrivesStart, "replay",
        doc("End the backoff of a lane's head").query(ACTION).json::<HeadResult>();
    post "/v1/lanes/release" => inspect::stuck::release, RedrivesStart, "replay",
        doc("End the lease on a lane's head without counting a failure").query(ACTION).json::<HeadResult>();
    post "/v1/lanes/dead-letter" => inspect::stuck::dead_letter, RedrivesStart, "dead_letters",
        doc("Dead-letter a lane's head; 409 if it is not the named message").query(ACTION).json::<HeadResult>();
    post "/v1/lanes/skip" => inspect::stuck::skip, Purge, "dead_letters",
        doc("Skip a lane's head; 409 if it is not the named message").query(ACTION).json::<HeadResult>();
    post "/v1/lanes/resume" => inspect::stuck::resume, RedrivesStart, "replay",
        doc("Resume a parked lane with fresh retries").query(ACTION).json::<HeadResult>();
    post "/v1/lanes/resume-corrected" => inspect::stuck::resume_corrected, RedrivesStart, "replay",
        doc("Resume a parked lane with a corrected payload; also needs the send permission")
            .query(ACTION).body::<CorrectedPayload>().json::<HeadResult>();

    post "/v1/messages/delete" => inspect::stuck::delete, Purge, "dead_letters",
        doc("Delete one message of a queue of either kind, by its messageId or offset")
            .query(&[KIND, ONE_QUEUE, LANE, OFFSET, MESSAGE_ID, WITH_EARLIER, DRY_RUN]).json::<DeletedMessages>();
    post "/v1/queues/{id}/subscriptions/{subscription}/retry" => inspect::stuck::retry_subscription, RedrivesStart, "subscriptions",
        doc("End a failing subscription's pause and the backoff of its messages").json::<SubscriptionRetry>();
} } }

pub(super) const OPERATIONS: &[Operation] = stuck_routes!(describe);
