import { sharedCopy } from './bundles.js';
import type * as api from './wire.js';

/** The types of all routes and JSON bodies. */
export type { api };
export { type CallOptions, Client, type ClientOptions } from './client.js';
export {
  AuthError,
  ConditionError,
  DeadLetter,
  InvalidRequestError,
  JobError,
  LanewayError,
  LockLostError,
  NotFoundError,
  OutcomeUnknownError,
  Postpone,
  RetryAfter,
  type RetryAfterOptions,
  SignatureError,
  Sleep,
  Suspended,
  TransactionError,
  UnavailableError,
  WaitTimeout,
} from './errors.js';
export type { Group } from './group.js';
export type { LaneQueueInfo, MessageQueueInfo, ScheduleInfo, SubscriptionInfo, TopicInfo } from './info.js';
export type { AsJson, TypeOptions } from './job/as-json.js';
export type { JobCall, JobCallOptions, JobSendOptions } from './job/call.js';
export type { Job, JobContext, KeyedCalls, LoggingJob } from './job/context.js';
export type { JobDefinition, JobOptions } from './job/definition.js';
export type { FollowOptions, JobEvent } from './job/follow.js';
export type { JobFilter, JobHandle, JobStatus, WaitOptions, WorkflowHandle, WorkflowStatus } from './job/handles.js';
export type { MemoOptions } from './job/memos.js';
export type { DeclareOptions, JobSender, StandardSchema } from './job/sender.js';
export type { ChildOptions, ChildResult, WaitForOptions } from './job/waits.js';
export type { StepOptions, Workflow, WorkflowOptions } from './job/workflow.js';
export type { Due, KeyLimits, Limits, Rate } from './jobs.js';
export { RawJson } from './json.js';
export type { Bounds, Entry, Expect, Expiry, Kv, ListOptions, Written } from './kv.js';
export type { LaneQueue, LaneQueueSettings, LaneSendOptions, LaneWorkOptions } from './lane-queue.js';
export type { HoldOptions, Lock, Permit } from './lock.js';
export type { Logger } from './logger.js';
export type { BatchHandler, BatchMessage, Handler, Message } from './message.js';
export type { MessageQueue, MessageQueueSettings, MessageSendOptions } from './message-queue.js';
export type { Middleware, Operation } from './middleware.js';
export { type JobOutboxStatement, type OutboxOptions, type OutboxStatement, outboxInsert } from './outbox.js';
export type { Sent } from './producer.js';
export type { BatchOptions, FailedMessage, Failure, WorkOptions } from './queue.js';
export type { Backoff, RetryOptions } from './retries.js';
export type { Schedule, ScheduleSettings } from './schedule.js';
export type { ScheduleOptions, Timer, Timers } from './timers.js';
export type { PublishOptions, SubscribeOptions, Topic } from './topic.js';
export type { Transaction } from './transaction.js';
export { verifyWebhook } from './webhook.js';
export type { AdjustableWorker, Worker } from './worker.js';

if (sharedCopy()) module.exports = sharedCopy();
