//! The table of actions, with their permission checks and audit records.

use std::pin::Pin;

use laneway_node::access::{AuditAction, Permission};
use serde_json::Value;

use super::call::Call;
use super::error::{Code, Result};
use super::params::Params;
use super::service::Service;
use super::{attributes, move_task, policy, queue, receive, send, settle, tags};
use crate::access::reads::record_receive;

/// Returns `Value::Null` if the action has no output.
type Handler = for<'a> fn(&'a Call, Params) -> Pin<Box<dyn Future<Output = Result<Value>> + Send + 'a>>;

pub(crate) struct Action {
    pub(crate) name: &'static str,
    /// Any one of these suffices. The first decides the metric label and the audit record.
    pub(crate) permissions: &'static [Permission],
    pub(crate) handler: Handler,
}

macro_rules! actions {
    ($($name:ident => $handler:path, $($permission:ident)|+;)*) => {
        [$(Action {
            name: stringify!($name),
            permissions: &[$(Permission::$permission),+],
            handler: |call, params| Box::pin($handler(call, params)),
        }),*]
    };
}
pub(crate) use actions;

pub(crate) static ACTIONS: [Action; 23] = actions! {
    SendMessage => send::one, Send;
    SendMessageBatch => send::many, Send;
    ReceiveMessage => receive::receive, Receive;
    DeleteMessage => settle::delete, Settle;
    DeleteMessageBatch => settle::delete_batch, Settle;
    ChangeMessageVisibility => settle::change_visibility, Settle;
    ChangeMessageVisibilityBatch => settle::change_visibility_batch, Settle;
    CreateQueue => queue::create, QueuesCreate;
    GetQueueUrl => queue::url, QueuesList | Send | Receive;
    ListQueues => queue::list, QueuesList;
    ListDeadLetterSourceQueues => queue::list_sources, QueuesList;
    DeleteQueue => queue::delete, QueuesDelete;
    PurgeQueue => queue::purge, Purge;
    GetQueueAttributes => attributes::get, QueuesList | Send | Receive;
    SetQueueAttributes => attributes::set, QueuesUpdate;
    TagQueue => tags::add, QueuesUpdate;
    UntagQueue => tags::remove, QueuesUpdate;
    ListQueueTags => tags::list, QueuesList;
    AddPermission => policy::add_permission, QueuesUpdate;
    RemovePermission => policy::remove_permission, QueuesUpdate;
    StartMessageMoveTask => move_task::start, RedrivesStart;
    ListMessageMoveTasks => move_task::list, RedrivesList;
    CancelMessageMoveTask => move_task::cancel, RedrivesCancel;
};

impl Action {
    pub(crate) fn label(&self, service: Service) -> &'static str {
        match self.permissions[0] {
            Permission::Send if service == Service::Sns => "sns_publish",
            Permission::Send => "sqs_send",
            Permission::Receive => "sqs_receive",
            Permission::Settle => "sqs_settle",
            _ => service.name(),
        }
    }

    pub(crate) fn authorize(&self, call: &Call) -> Result<()> {
        let may = |permission: &Permission| call.caller.check(*permission).is_ok();
        // Celery finds its queues by listing them. A key that sends and receives can already use every queue
        // that it would see.
        let is_worker_listing =
            self.name == "ListQueues" && [Permission::Send, Permission::Receive].iter().all(may);
        if !is_worker_listing && !self.permissions[1..].iter().any(may) {
            call.caller.check(self.permissions[0])?;
        }
        Ok(())
    }

    /// Runs an action of SQS.
    pub(crate) async fn run(&'static self, call: Call, params: Params) -> Result<Value> {
        self.authorize(&call)?;
        let (audited_as, target) = match self.permissions[0] {
            Permission::QueuesDelete => (AuditAction::Delete, call.queue_name(&params)?),
            Permission::QueuesUpdate => (AuditAction::Configure, call.queue_name(&params)?),
            Permission::Purge => (AuditAction::Purge, call.queue_name(&params)?),
            Permission::RedrivesStart => (AuditAction::Redrive, move_task::source_name(&params)?),
            Permission::RedrivesCancel => (AuditAction::CancelRedrive, move_task::parse_handle(&params)?.0),
            Permission::Receive if call.gateway.caller().is_some() => {
                let queue = call.queue_name(&params)?.to_owned();
                let output = (self.handler)(&call, params).await?;
                record_receive(&call.gateway, &queue, || {
                    std::future::ready((queue.clone(), format!("200 SQS {}", self.name)))
                });
                return Ok(output);
            }
            _ => return (self.handler)(&call, params).await,
        };
        let target = target.to_owned();
        self.run_audited(call, params, audited_as, target).await
    }

    pub(crate) async fn run_audited(
        &'static self,
        call: Call,
        params: Params,
        audited_as: AuditAction,
        target: String,
    ) -> Result<Value> {
        // A task of its own, so that disconnecting does not evade the record.
        let task = tokio::spawn(async move {
            let revision = call.gateway.node.settings_revision();
            let result = (self.handler)(&call, params).await;
            let is_setting = matches!(
                audited_as,
                AuditAction::Configure | AuditAction::ChangeSubscription
            );
            let status = match &result {
                Ok(_) if is_setting && call.gateway.node.settings_revision() == revision => return result,
                Ok(_) => 200,
                Err(error) if error.may_have_taken_effect() => error.code.status().as_u16(),
                Err(_) => return result,
            };
            let detail = format!("{status} {} {}", call.service.name().to_uppercase(), self.name);
            // The change cannot be undone, and `record` logs an event that it cannot commit.
            drop(
                call.gateway
                    .node
                    .access()
                    .record(&call.caller, audited_as, &target, &detail)
                    .await,
            );
            result
        });
        task.await
            .map_err(|_| Code::InternalError.with("the request handler failed"))?
    }
}
