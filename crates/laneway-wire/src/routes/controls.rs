//! Routes for the controls of lane queues.

use super::Kind::{Number, Text};
use super::{Operation, Parameter, describe, doc};
use crate::controls::{
    DeadLetterTask, DeadLetterTasks, LaneControls, LaneControlsPatch, PurgeLanesRequest, PurgeLanesResponse,
    TaskRequest,
};
use crate::group_rates::{GroupRate, GroupRates, RatedLanePage};
use crate::queues::Rate;

const LANES: &[Parameter] = &[
    ("search", Text, "Part of the lane's name, in any letter case."),
    ("consumerGroup", Text, "Only this group."),
    ("state", Text, "Only lanes in this state, or stuck."),
    ("limit", Number, "Page size, 1 to 1,000. Default 50."),
    ("offset", Number, "Rows to skip. At most 10,000 minus limit."),
];

#[doc(hidden)]
#[macro_export]
macro_rules! controls_routes { ($expand:ident) => { $expand! {
    get "/api/v1/resources/queues/{queue}/controls" => queen::controls::get, QueuesList, "queues",
        doc("Get a lane queue's controls").json::<LaneControls>();
    patch "/api/v1/resources/queues/{queue}/controls" => queen::controls::patch, QueuesUpdate, "configure",
        doc("Change a lane queue's controls").body::<LaneControlsPatch>().json::<LaneControls>();
    post "/api/v1/resources/queues/{queue}/pause" => queen::controls::pause, QueuesUpdate, "configure",
        doc("Pause deliveries").json::<LaneControls>();
    post "/api/v1/resources/queues/{queue}/resume" => queen::controls::resume, QueuesUpdate, "configure",
        doc("Resume deliveries").json::<LaneControls>();
    post "/api/v1/resources/queues/{queue}/purge" => queen::controls::purge, Purge, "queues",
        doc("Delete the messages of a queue or lane").body::<PurgeLanesRequest>().json::<PurgeLanesResponse>();
    get "/api/v1/resources/queues/{queue}/lanes" => queen::diagnose::lanes, QueuesList, "queues",
        doc("List lanes with their leases and last errors").query(LANES).json::<RatedLanePage>();
    get "/api/v1/resources/group-rates" => queen::group_rates::list, QueuesList, "groups",
        doc("List the rates of consumer groups").query(&[("queue", Text, "Only this queue.")]).json::<GroupRates>();
    get "/api/v1/consumer-groups/{group}/queues/{queue}/rate" => queen::group_rates::get, QueuesList, "groups",
        doc("Get a consumer group's rate").json::<GroupRate>();
    put "/api/v1/consumer-groups/{group}/queues/{queue}/rate" => queen::group_rates::set, QueuesUpdate, "groups",
        doc("Set a consumer group's rate, in messages").body::<Rate>().json::<GroupRate>();
    delete "/api/v1/consumer-groups/{group}/queues/{queue}/rate" => queen::group_rates::remove, QueuesUpdate, "groups",
        doc("Remove a consumer group's rate").json::<GroupRate>();
    post "/api/v1/resources/queues/{queue}/dlq/replay" => queen::bulk::replay, RedrivesStart, "replay",
        doc("Start a bulk replay; a dry run gets 200").body::<TaskRequest>().created::<DeadLetterTask>();
    post "/api/v1/resources/queues/{queue}/dlq/discard" => queen::bulk::discard, Purge, "dead_letters",
        doc("Start a bulk discard; a dry run gets 200").body::<TaskRequest>().created::<DeadLetterTask>();
    get "/api/v1/resources/queues/{queue}/dlq/tasks/{task}" => queen::bulk::get, RedrivesList, "dead_letters",
        doc("Get a bulk task").json::<DeadLetterTask>();
    post "/api/v1/resources/queues/{queue}/dlq/tasks/{task}/cancel" => queen::bulk::cancel, RedrivesCancel, "dead_letters",
        doc("Cancel a bulk task").json::<DeadLetterTask>();
    get "/api/v1/dlq/tasks" => queen::bulk::list, RedrivesList, "dead_letters",
        doc("List bulk tasks").query(&[("queue", Text, "Only this queue.")]).json::<DeadLetterTasks>();
}}}

pub(super) const OPERATIONS: &[Operation] = controls_routes!(describe);
