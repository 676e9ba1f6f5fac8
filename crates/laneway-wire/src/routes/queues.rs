//! Routes of message queues. `{id}` is a queue's id, or `name:<name>`.

use super::Kind::{Boolean, Number, Text};
use super::{Operation, Parameter, describe, doc};
use crate::dead_letters::{RedriveDetails, RedriveDetailsPage};
use crate::lookup::FoundMessage;
use crate::queues::{
    AppendRequest, DeadLetterRequest, Deliveries, DetailedNackRequest, GroupLimitRequest, GroupPauseRequest,
    GroupRequest, GroupSettings, JobAckRequest, JobBatch, JobBatchResponse, JobReceiveRequest, MemoPage,
    MemosRequest, PeekedJobPage, ProgressRequest, PurgeResponse, QueueGroupPage, QueueInfo, QueueInfoPage,
    QueueSettings, ReceiptsRequest, RedriveOptions, ReleaseRequest, RescheduleRequest, Rescheduled,
    SettleResponse, SleepRequest, SubscriptionDetails, SubscriptionDetailsPage, SubscriptionPatch,
    SubscriptionSpec, WatchRequest, WatchResponse,
};

pub(super) const LIMIT: Parameter = ("limit", Number, "Page size, 1 to 100. Default 20.");
pub(super) const CURSOR: Parameter = ("cursor", Text, "nextCursor of the previous page.");
const STATE: Parameter = ("state", Text, "Filter by state: visible, inFlight or delayed.");
const GROUP: Parameter = ("groupId", Text, "Only this group, even if it has no messages.");
const STUCK: Parameter = (
    "stuck",
    Boolean,
    "Only messages that have failed or timed out, in the order of their first receives. Excludes state.",
);
const PURGE: &[Parameter] = &[
    (
        "onlyWaiting",
        Boolean,
        "Spares the messages that are in flight or delayed.",
    ),
    (
        "includeDelayed",
        Boolean,
        "With onlyWaiting, also deletes the delayed messages and sleeping jobs.",
    ),
];

#[doc(hidden)]
#[macro_export]
macro_rules! queues_routes { ($expand:ident) => { $expand! {
    post "/v1/queues" => queues::queue::create, QueuesCreate, "message_queues",
        doc("Create a message queue; 200 if it exists with the same settings")
            .body::<QueueSettings>().created_or_existing::<QueueInfo>();
    get "/v1/queues" => queues::queue::list, QueuesList, "message_queues",
        doc("List message queues").query(&[LIMIT, CURSOR]).json::<QueueInfoPage>();
    get "/v1/queues/{id}" => queues::queue::get, QueuesList, "message_queues",
        doc("Get a queue by id or by name:<name>").json::<QueueInfo>();
    patch "/v1/queues/{id}" => queues::queue::update, QueuesUpdate, "message_queues",
        doc("Update the given settings of a queue").body::<QueueSettings>().json::<QueueInfo>();
    delete "/v1/queues/{id}" => queues::queue::delete, QueuesDelete, "message_queues",
        doc("Delete a queue and its messages");
    post "/v1/queues/{id}/purge" => queues::queue::purge, Purge, "message_queues",
        doc("Delete all messages of a queue, or those that wait").query(PURGE).json::<PurgeResponse>();

    get "/v1/queues/{id}/groups" => queues::groups::list, QueuesList, "message_queues",
        doc("List the groups of a standard queue, the largest first").query(&[LIMIT, CURSOR, GROUP]).json::<QueueGroupPage>();
    post "/v1/queues/{id}/groups/pause" => queues::groups::pause, QueuesUpdate, "message_queues",
        doc("Stop the deliveries of one group").body::<GroupPauseRequest>().json::<GroupSettings>();
    post "/v1/queues/{id}/groups/resume" => queues::groups::resume, QueuesUpdate, "message_queues",
        doc("End the pause of one group").body::<GroupRequest>().json::<GroupSettings>();
    post "/v1/queues/{id}/groups/limit" => queues::groups::limit, QueuesUpdate, "message_queues",
        doc("Set or remove the own limit of one group").body::<GroupLimitRequest>().json::<GroupSettings>();
    post "/v1/queues/{id}/groups/purge" => queues::groups::purge, Purge, "message_queues",
        doc("Delete the waiting messages of one group").body::<GroupRequest>().json::<PurgeResponse>();

    post "/v1/queues/{id}/messages" => queues::message::send, Send, "send",
        doc("Send messages").body::<JobBatch>().created::<JobBatchResponse>();
    get "/v1/queues/{id}/messages" => queues::message::peek, Peek, "peek",
        doc("List messages without receiving them").query(&[LIMIT, CURSOR, STATE, STUCK]).json::<PeekedJobPage>();
    get "/v1/queues/{id}/messages/{message}" => inspect::lookup::in_queue, Peek, "peek",
        doc("Find a message by its id, also in the dead-letter queue").json::<FoundMessage>();
    delete "/v1/queues/{id}/messages/{message}" => queues::message::cancel, Send, "send",
        doc("Delete a message that is not in flight");
    patch "/v1/queues/{id}/messages/{message}" => queues::message::reschedule, Send, "send",
        doc("Move a message that is not in flight to another time").body::<RescheduleRequest>().json::<Rescheduled>();
    post "/v1/queues/{id}/receive" => queues::receive::receive, Receive, "receive",
        doc("Receive messages, and optionally acknowledge earlier ones").body::<JobReceiveRequest>().json::<Deliveries>();

    post "/v1/queues/{id}/start" => queues::settle::start, Settle, "settle",
        doc("Confirm that the last attempts of jobs start to run").body::<ReceiptsRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/ack" => queues::settle::ack, Settle, "settle",
        doc("Acknowledge and delete messages, with the results of jobs").body::<JobAckRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/nack" => queues::settle::nack, Settle, "settle",
        doc("Report failed deliveries").body::<DetailedNackRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/dead-letter" => queues::settle::dead_letter, Settle, "settle",
        doc("Move received messages to the dead-letter queue").body::<DeadLetterRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/release" => queues::settle::release, Settle, "settle",
        doc("Return messages without counting the receive").body::<ReleaseRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/sleep" => queues::settle::sleep, Settle, "settle",
        doc("Put running jobs to sleep, without using an attempt").body::<SleepRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/visibility" => queues::settle::visibility, Settle, "settle",
        doc("Change visibility timeouts, and report the progress of jobs").body::<ProgressRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/watch" => queues::settle::watch, Settle, "watch",
        doc("Wait until one of these running jobs is cancelled").body::<WatchRequest>().json::<WatchResponse>();
    post "/v1/queues/{id}/append" => queues::append::append, Settle, "append",
        doc("Store output and memos of running jobs").body::<AppendRequest>().json::<SettleResponse>();
    post "/v1/queues/{id}/memos" => queues::append::memos, Settle, "jobs",
        doc("Read the memos of a running job").body::<MemosRequest>().json::<MemoPage>();

    post "/v1/queues/{id}/redrives" => queues::redrive::start, RedrivesStart, "redrive",
        doc("Start moving messages out of a dead-letter queue").body::<RedriveOptions>().created::<RedriveDetails>();
    get "/v1/queues/{id}/redrives" => queues::redrive::list, RedrivesList, "redrive",
        doc("List redrives, newest first").query(&[LIMIT, CURSOR]).json::<RedriveDetailsPage>();
    get "/v1/queues/{id}/redrives/{redrive}" => queues::redrive::get, RedrivesList, "redrive",
        doc("Get the progress of a redrive").json::<RedriveDetails>();
    post "/v1/queues/{id}/redrives/{redrive}/cancel" => queues::redrive::cancel, RedrivesCancel, "redrive",
        doc("Cancel a redrive").json::<RedriveDetails>();

    post "/v1/queues/{id}/subscriptions" => queues::subscription::create, SubscriptionsManage, "subscriptions",
        doc("Deliver a queue's messages to a URL").body::<SubscriptionSpec>().created::<SubscriptionDetails>();
    get "/v1/queues/{id}/subscriptions" => queues::subscription::list, SubscriptionsList, "subscriptions",
        doc("List subscriptions").query(&[LIMIT, CURSOR]).json::<SubscriptionDetailsPage>();
    get "/v1/queues/{id}/subscriptions/{subscription}" => queues::subscription::get, SubscriptionsList, "subscriptions",
        doc("Get a subscription").json::<SubscriptionDetails>();
    patch "/v1/queues/{id}/subscriptions/{subscription}" => queues::subscription::update, SubscriptionsManage, "subscriptions",
        doc("Pause or resume a subscription").body::<SubscriptionPatch>().json::<SubscriptionDetails>();
    delete "/v1/queues/{id}/subscriptions/{subscription}" => queues::subscription::delete, SubscriptionsManage, "subscriptions",
        doc("Delete a subscription");
} } }

pub(super) const OPERATIONS: &[Operation] = queues_routes!(describe);
