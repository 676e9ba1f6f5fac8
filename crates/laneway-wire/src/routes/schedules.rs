//! Routes of schedules.

use super::Kind::{Boolean, Text};
use super::queues::{CURSOR, LIMIT};
use super::{Operation, Parameter, describe, doc};
use crate::schedules::{Schedule, SchedulePage, ScheduleRun, ScheduleSpec};

const QUEUE: Parameter = ("queue", Text, "Only schedules that send to a queue of this name.");
const KEEP_PAUSED: Parameter = (
    "keepPaused",
    Boolean,
    "If the body has no `paused`, a paused schedule stays paused. Default true.",
);

#[doc(hidden)]
#[macro_export]
macro_rules! schedules_routes { ($expand:ident) => { $expand! {
    get "/v1/schedules" => schedules::list, SchedulesList, "schedules",
        doc("List schedules").query(&[LIMIT, CURSOR, QUEUE]).json::<SchedulePage>();
    get "/v1/schedules/{name}" => schedules::get, SchedulesList, "schedules",
        doc("Get a schedule and its next runs").json::<Schedule>();
    put "/v1/schedules/{name}" => schedules::put, SchedulesManage, "schedules",
        doc("Create a schedule, or replace it with 200; also needs the send permission")
            .query(&[KEEP_PAUSED]).body::<ScheduleSpec>().created_or_existing::<Schedule>();
    delete "/v1/schedules/{name}" => schedules::delete, SchedulesManage, "schedules",
        doc("Delete a schedule");
    post "/v1/schedules/{name}/run" => schedules::run, SchedulesManage, "schedules",
        doc("Send the schedule's message once more, now; also needs the send permission").json::<ScheduleRun>();
} } }

pub(super) const OPERATIONS: &[Operation] = schedules_routes!(describe);
