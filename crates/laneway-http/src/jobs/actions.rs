//! Counting the jobs that match a filter, and cancelling, running or replaying them, a batch at a time.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::jobs::{JobAction, MatchedJobs};
use laneway_node::times::Purpose;
use laneway_wire::workflows as wire;

use super::{damage, filter, params};
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::Call;
use crate::{json, stamp};

pub(crate) async fn count(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[filter::PARAMETERS, &["cursor"]].concat()).await?;
    let selection = filter::selection(&call, Purpose::Listing).await?;
    let cursor = call.query.text("cursor");
    let jobs = call.jobs().match_jobs(selection, None, cursor).await?;
    Ok(response(jobs, 0, damage::skipped(&call).await?))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act(gateway, request, JobAction::Cancel).await
}

pub(crate) async fn run_now(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act(gateway, request, JobAction::RunNow).await
}

pub(crate) async fn replay(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    act(gateway, request, JobAction::Replay).await
}

async fn act(gateway: Gateway, request: Request, action: JobAction) -> Result<Response, ApiError> {
    let own: &[&str] = if action == JobAction::Replay {
        &["forgetMemos"]
    } else {
        &[]
    };
    let (call, dry_run) = params::read_bulk(gateway, request, &[filter::PARAMETERS, own].concat()).await?;
    let forgets = call.query.strict_flag("forgetMemos")?;
    let selection = filter::selection(&call, Purpose::Action).await?;
    let cursor = call.query.text("cursor");
    let queue = selection.filter.queue.clone().unwrap_or_default();
    let jobs = match call.jobs().match_jobs(selection, Some(action), cursor).await {
        Ok(jobs) => jobs,
        Err(error) => return Ok(AuditNote::DryRun.on_v1_result(Err(error))),
    };
    jobs.queues()
        .try_for_each(|name| call.caller().check_queue(name))?;
    let damage = damage::skipped(&call).await?;
    if dry_run || jobs.count == 0 {
        return Ok(AuditNote::DryRun.on(response(jobs, 0, damage)));
    }
    if forgets && let Err(error) = call.jobs().forget_memos_of(&jobs).await {
        let detail = " forgetting memos".to_owned();
        return Ok(AuditNote::Changed { queue, detail }.on_v1_result(Err(error)));
    }
    let mut done = 0;
    let changed = match action {
        JobAction::Cancel => call.jobs().cancel_jobs(&jobs, &mut done),
        JobAction::RunNow => call.jobs().run_jobs_now(&jobs, &mut done),
        JobAction::Replay => {
            call.gateway
                .node
                .dead_letter_service()
                .replay_jobs(call.jobs(), &jobs, &mut done)
        }
    };
    let result = match changed.await {
        // A refusal is not audited, so what was done before it is reported as a batch of its own. The next
        // request starts at the same place, and gets the error if it lasts.
        Err(_) if done > 0 => Ok(response(jobs.unfinished(done), done, damage)),
        result => result.map(|()| response(jobs, done, damage)),
    };
    let detail = format!(" changed {done}");
    Ok(AuditNote::Changed { queue, detail }.on_v1_result(result))
}

fn response(jobs: MatchedJobs, done: u64, damage: Option<wire::Damage>) -> Response {
    let mut body = wire::MatchedJobs::default();
    body.damage = damage;
    (body.matched, body.done, body.unsearched) = (jobs.count, done, jobs.unsearched);
    (body.newest_at, body.next_cursor) = (jobs.newest.map(|(time, _)| stamp::micros(time)), jobs.next_cursor);
    json::response(StatusCode::OK, &body)
}
