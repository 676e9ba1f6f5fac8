// Compiled by `npm run lint`: programs that use the types of earlier releases must still compile.
import type * as now from 'laneway';
import type * as testing from 'laneway/testing';

import type * as v3 from './released/0.3.cjs';
import type * as v4 from './released/0.4.cjs';
import type * as v5 from './released/0.5.cjs';
import type * as v6 from './released/0.6.cjs';
import type * as v7 from './released/0.7.cjs';

type Fits<From, To, Break> = [From] extends [To] ? never : Break;

/** A program may both build and read a data type, so it must fit in both directions and keep its fields. */
type DataBreaks<Old, Now> =
  Fits<Old, Now, 'cannot be built'> | Fits<Now, Old, 'cannot be read'> | Exclude<keyof Old, keyof Now>;

/** A program may call a function, and take its types with `Parameters` and `ReturnType`. */
type MemberBreaks<Old, Now> = [Old, Now] extends [(...args: infer A) => infer R, (...args: infer B) => infer S]
  ? | Fits<A, B, 'cannot be called'>
    | Fits<S, R, 'returns another type'>
    | { [I in keyof A]-?: Fits<B[I & keyof B], A[I], `has a wider parameter ${I}`> }[number]
  : Fits<Now, Old, 'cannot be read'>;

/** A method that returns `this` would compare the whole classes again. */
type Member<T, K extends keyof T> = T[K] extends (...args: infer A) => T ? (...args: A) => 'this' : T[K];

type ClassBreaks<Old, Now> = {
  [K in keyof Old & string]: K extends keyof Now
    ? `${K} ${MemberBreaks<Member<Old, K>, Member<Now, K>>}`
    : `${K} is missing`;
}[keyof Old & string];

/** `Parameters` gave a lane queue or name in 0.3, and a message queue in 0.4. Today it must take all three. */
type Unavoidable = 'send has a wider parameter 0';

/** The compiler's error names the break. */
type None<Breaks extends never> = Breaks;

export type Release03 = [
  None<ClassBreaks<v3.Client, now.Client>>,
  None<DataBreaks<v3.ClientOptions, now.ClientOptions>>,
  None<ClassBreaks<v3.AuthError, now.AuthError>>,
  None<ClassBreaks<v3.ConditionError, now.ConditionError>>,
  None<ClassBreaks<v3.DeadLetter, now.DeadLetter>>,
  None<ClassBreaks<v3.InvalidRequestError, now.InvalidRequestError>>,
  None<ClassBreaks<v3.LanewayError, now.LanewayError>>,
  None<ClassBreaks<v3.LockLostError, now.LockLostError>>,
  None<ClassBreaks<v3.NotFoundError, now.NotFoundError>>,
  None<ClassBreaks<v3.OutcomeUnknownError, now.OutcomeUnknownError>>,
  None<ClassBreaks<v3.RetryAfter, now.RetryAfter>>,
  None<ClassBreaks<v3.SignatureError, now.SignatureError>>,
  None<ClassBreaks<v3.TransactionError, now.TransactionError>>,
  None<ClassBreaks<v3.UnavailableError, now.UnavailableError>>,
  None<DataBreaks<v3.Due, now.Due>>,
  None<DataBreaks<v3.KeyLimits, now.KeyLimits>>,
  None<DataBreaks<v3.Limits, now.Limits>>,
  None<DataBreaks<v3.Rate, now.Rate>>,
  None<ClassBreaks<v3.RawJson, now.RawJson>>,
  None<DataBreaks<v3.Bounds, now.Bounds>>,
  None<DataBreaks<v3.Entry, now.Entry>>,
  None<DataBreaks<v3.Expect, now.Expect>>,
  None<DataBreaks<v3.Expiry, now.Expiry>>,
  None<ClassBreaks<v3.Kv, now.Kv>>,
  None<DataBreaks<v3.ListOptions, now.ListOptions>>,
  None<DataBreaks<v3.Written, now.Written>>,
  None<ClassBreaks<v3.LaneQueue, now.LaneQueue>>,
  None<DataBreaks<v3.LaneQueueSettings, now.LaneQueueSettings>>,
  None<DataBreaks<v3.LaneSendOptions, now.LaneSendOptions>>,
  None<DataBreaks<v3.LaneWorkOptions, now.LaneWorkOptions>>,
  None<ClassBreaks<v3.Lock, now.Lock>>,
  None<ClassBreaks<v3.Permit, now.Permit>>,
  None<DataBreaks<v3.Handler, now.Handler>>,
  None<DataBreaks<v3.Message, now.Message>>,
  None<ClassBreaks<v3.MessageQueue, now.MessageQueue>>,
  None<DataBreaks<v3.MessageQueueSettings, now.MessageQueueSettings>>,
  None<DataBreaks<v3.MessageSendOptions, now.MessageSendOptions>>,
  None<DataBreaks<v3.Sent, now.Sent>>,
  None<DataBreaks<v3.FailedMessage, now.FailedMessage>>,
  None<DataBreaks<v3.WorkOptions, now.WorkOptions>>,
  None<ClassBreaks<v3.Schedule, now.Schedule>>,
  None<DataBreaks<v3.ScheduleSettings, now.ScheduleSettings>>,
  None<DataBreaks<v3.ScheduleOptions, now.ScheduleOptions>>,
  None<DataBreaks<v3.Timer, now.Timer>>,
  None<ClassBreaks<v3.Timers, now.Timers>>,
  None<DataBreaks<v3.PublishOptions, now.PublishOptions>>,
  None<ClassBreaks<v3.Topic, now.Topic>>,
  None<Exclude<ClassBreaks<v3.Transaction, now.Transaction>, Unavoidable>>,
  None<MemberBreaks<typeof v3.verifyWebhook, typeof now.verifyWebhook>>,
  None<DataBreaks<v3.LaneQueueInfo, now.LaneQueueInfo>>,
  None<DataBreaks<v3.MessageQueueInfo, now.MessageQueueInfo>>,
  None<DataBreaks<v3.ScheduleInfo, now.ScheduleInfo>>,
  None<DataBreaks<v3.SubscribeOptions, now.SubscribeOptions>>,
  None<DataBreaks<v3.SubscriptionInfo, now.SubscriptionInfo>>,
  None<DataBreaks<v3.TopicInfo, now.TopicInfo>>,
  None<DataBreaks<v3.Worker, now.Worker>>,
  None<MemberBreaks<typeof v3.startBroker, typeof testing.startBroker>>,
  None<DataBreaks<v3.BrokerOptions, testing.BrokerOptions>>,
  None<DataBreaks<v3.Broker, testing.Broker>>,
];

export type Release04 = [
  None<DataBreaks<v4.CallOptions<'PATCH /v1/queues/{id}'>, now.CallOptions<'PATCH /v1/queues/{id}'>>>,
  None<ClassBreaks<v4.Client, now.Client>>,
  None<DataBreaks<v4.ClientOptions, now.ClientOptions>>,
  None<ClassBreaks<v4.AuthError, now.AuthError>>,
  None<ClassBreaks<v4.ConditionError, now.ConditionError>>,
  None<ClassBreaks<v4.DeadLetter, now.DeadLetter>>,
  None<ClassBreaks<v4.InvalidRequestError, now.InvalidRequestError>>,
  None<ClassBreaks<v4.JobError, now.JobError>>,
  None<ClassBreaks<v4.LanewayError, now.LanewayError>>,
  None<ClassBreaks<v4.LockLostError, now.LockLostError>>,
  None<ClassBreaks<v4.NotFoundError, now.NotFoundError>>,
  None<ClassBreaks<v4.OutcomeUnknownError, now.OutcomeUnknownError>>,
  None<ClassBreaks<v4.Postpone, now.Postpone>>,
  None<ClassBreaks<v4.RetryAfter, now.RetryAfter>>,
  None<ClassBreaks<v4.SignatureError, now.SignatureError>>,
  None<ClassBreaks<v4.TransactionError, now.TransactionError>>,
  None<ClassBreaks<v4.UnavailableError, now.UnavailableError>>,
  None<DataBreaks<v4.LaneQueueInfo, now.LaneQueueInfo>>,
  None<DataBreaks<v4.MessageQueueInfo, now.MessageQueueInfo>>,
  None<DataBreaks<v4.ScheduleInfo, now.ScheduleInfo>>,
  None<DataBreaks<v4.SubscriptionInfo, now.SubscriptionInfo>>,
  None<DataBreaks<v4.TopicInfo, now.TopicInfo>>,
  None<ClassBreaks<v4.JobCall, now.JobCall>>,
  None<DataBreaks<v4.JobCallOptions, now.JobCallOptions>>,
  None<DataBreaks<v4.Job, now.Job>>,
  None<DataBreaks<v4.KeyedCalls, now.KeyedCalls>>,
  None<ClassBreaks<v4.JobDefinition, now.JobDefinition>>,
  None<DataBreaks<v4.JobOptions, now.JobOptions>>,
  None<DataBreaks<v4.StandardSchema, now.StandardSchema>>,
  None<ClassBreaks<v4.JobHandle, now.JobHandle>>,
  None<DataBreaks<v4.JobStatus, now.JobStatus>>,
  None<DataBreaks<v4.WaitOptions, now.WaitOptions>>,
  None<ClassBreaks<v4.WorkflowHandle, now.WorkflowHandle>>,
  None<DataBreaks<v4.WorkflowStatus, now.WorkflowStatus>>,
  None<DataBreaks<v4.StepOptions, now.StepOptions>>,
  None<ClassBreaks<v4.Workflow, now.Workflow>>,
  None<DataBreaks<v4.WorkflowOptions, now.WorkflowOptions>>,
  None<DataBreaks<v4.Due, now.Due>>,
  None<DataBreaks<v4.KeyLimits, now.KeyLimits>>,
  None<DataBreaks<v4.Limits, now.Limits>>,
  None<DataBreaks<v4.Rate, now.Rate>>,
  None<ClassBreaks<v4.RawJson, now.RawJson>>,
  None<DataBreaks<v4.Bounds, now.Bounds>>,
  None<DataBreaks<v4.Entry, now.Entry>>,
  None<DataBreaks<v4.Expect, now.Expect>>,
  None<DataBreaks<v4.Expiry, now.Expiry>>,
  None<ClassBreaks<v4.Kv, now.Kv>>,
  None<DataBreaks<v4.ListOptions, now.ListOptions>>,
  None<DataBreaks<v4.Written, now.Written>>,
  None<ClassBreaks<v4.LaneQueue, now.LaneQueue>>,
  None<DataBreaks<v4.LaneQueueSettings, now.LaneQueueSettings>>,
  None<DataBreaks<v4.LaneSendOptions, now.LaneSendOptions>>,
  None<DataBreaks<v4.LaneWorkOptions, now.LaneWorkOptions>>,
  None<DataBreaks<v4.HoldOptions, now.HoldOptions>>,
  None<ClassBreaks<v4.Lock, now.Lock>>,
  None<ClassBreaks<v4.Permit, now.Permit>>,
  None<DataBreaks<v4.Handler, now.Handler>>,
  None<DataBreaks<v4.Message, now.Message>>,
  None<ClassBreaks<v4.MessageQueue, now.MessageQueue>>,
  None<DataBreaks<v4.MessageQueueSettings, now.MessageQueueSettings>>,
  None<DataBreaks<v4.MessageSendOptions, now.MessageSendOptions>>,
  None<DataBreaks<v4.OutboxOptions, now.OutboxOptions>>,
  None<DataBreaks<v4.OutboxStatement, now.OutboxStatement>>,
  None<MemberBreaks<typeof v4.outboxInsert, typeof now.outboxInsert>>,
  None<DataBreaks<v4.Sent, now.Sent>>,
  None<DataBreaks<v4.FailedMessage, now.FailedMessage>>,
  None<DataBreaks<v4.Failure, now.Failure>>,
  None<DataBreaks<v4.WorkOptions, now.WorkOptions>>,
  None<ClassBreaks<v4.Schedule, now.Schedule>>,
  None<DataBreaks<v4.ScheduleSettings, now.ScheduleSettings>>,
  None<DataBreaks<v4.ScheduleOptions, now.ScheduleOptions>>,
  None<DataBreaks<v4.Timer, now.Timer>>,
  None<ClassBreaks<v4.Timers, now.Timers>>,
  None<DataBreaks<v4.PublishOptions, now.PublishOptions>>,
  None<DataBreaks<v4.SubscribeOptions, now.SubscribeOptions>>,
  None<ClassBreaks<v4.Topic, now.Topic>>,
  None<Exclude<ClassBreaks<v4.Transaction, now.Transaction>, Unavoidable>>,
  None<MemberBreaks<typeof v4.verifyWebhook, typeof now.verifyWebhook>>,
  None<DataBreaks<v4.Worker, now.Worker>>,
  None<MemberBreaks<typeof v4.startBroker, typeof testing.startBroker>>,
  None<DataBreaks<v4.TestJob, testing.TestJob>>,
  None<DataBreaks<v4.TestJobFields, testing.TestJobFields>>,
  None<MemberBreaks<typeof v4.testJob, typeof testing.testJob>>,
  None<DataBreaks<v4.Commit, testing.Commit>>,
  None<MemberBreaks<typeof v4.recordTransactions, typeof testing.recordTransactions>>,
  None<MemberBreaks<typeof v4.testMessage, typeof testing.testMessage>>,
  None<DataBreaks<v4.BrokerOptions, testing.BrokerOptions>>,
  None<DataBreaks<v4.Broker, testing.Broker>>,
];

export type Release05 = [
  None<DataBreaks<v5.CallOptions<'PATCH /v1/queues/{id}'>, now.CallOptions<'PATCH /v1/queues/{id}'>>>,
  None<ClassBreaks<v5.Client, now.Client>>,
  None<DataBreaks<v5.ClientOptions, now.ClientOptions>>,
  None<ClassBreaks<v5.AuthError, now.AuthError>>,
  None<ClassBreaks<v5.ConditionError, now.ConditionError>>,
  None<ClassBreaks<v5.DeadLetter, now.DeadLetter>>,
  None<ClassBreaks<v5.InvalidRequestError, now.InvalidRequestError>>,
  None<ClassBreaks<v5.JobError, now.JobError>>,
  None<ClassBreaks<v5.LanewayError, now.LanewayError>>,
  None<ClassBreaks<v5.LockLostError, now.LockLostError>>,
  None<ClassBreaks<v5.NotFoundError, now.NotFoundError>>,
  None<ClassBreaks<v5.OutcomeUnknownError, now.OutcomeUnknownError>>,
  None<ClassBreaks<v5.Postpone, now.Postpone>>,
  None<ClassBreaks<v5.RetryAfter, now.RetryAfter>>,
  None<ClassBreaks<v5.SignatureError, now.SignatureError>>,
  None<ClassBreaks<v5.TransactionError, now.TransactionError>>,
  None<ClassBreaks<v5.UnavailableError, now.UnavailableError>>,
  None<DataBreaks<v5.LaneQueueInfo, now.LaneQueueInfo>>,
  None<DataBreaks<v5.MessageQueueInfo, now.MessageQueueInfo>>,
  None<DataBreaks<v5.ScheduleInfo, now.ScheduleInfo>>,
  None<DataBreaks<v5.SubscriptionInfo, now.SubscriptionInfo>>,
  None<DataBreaks<v5.TopicInfo, now.TopicInfo>>,
  None<DataBreaks<v5.AsJson<{ at: Date }>, now.AsJson<{ at: Date }>>>,
  None<ClassBreaks<v5.JobCall, now.JobCall>>,
  None<DataBreaks<v5.JobCallOptions, now.JobCallOptions>>,
  None<DataBreaks<v5.JobSendOptions, now.JobSendOptions>>,
  None<DataBreaks<v5.Job, now.Job>>,
  None<DataBreaks<v5.KeyedCalls, now.KeyedCalls>>,
  None<ClassBreaks<v5.JobDefinition, now.JobDefinition>>,
  None<DataBreaks<v5.JobOptions, now.JobOptions>>,
  None<DataBreaks<v5.JobFilter, now.JobFilter>>,
  None<ClassBreaks<v5.JobHandle, now.JobHandle>>,
  None<DataBreaks<v5.JobStatus, now.JobStatus>>,
  None<DataBreaks<v5.WaitOptions, now.WaitOptions>>,
  None<ClassBreaks<v5.WorkflowHandle, now.WorkflowHandle>>,
  None<DataBreaks<v5.WorkflowStatus, now.WorkflowStatus>>,
  None<DataBreaks<v5.DeclareOptions, now.DeclareOptions>>,
  None<ClassBreaks<v5.JobSender, now.JobSender>>,
  None<DataBreaks<v5.StandardSchema, now.StandardSchema>>,
  None<DataBreaks<v5.StepOptions, now.StepOptions>>,
  None<ClassBreaks<v5.Workflow, now.Workflow>>,
  None<DataBreaks<v5.WorkflowOptions, now.WorkflowOptions>>,
  None<DataBreaks<v5.Due, now.Due>>,
  None<DataBreaks<v5.KeyLimits, now.KeyLimits>>,
  None<DataBreaks<v5.Limits, now.Limits>>,
  None<DataBreaks<v5.Rate, now.Rate>>,
  None<ClassBreaks<v5.RawJson, now.RawJson>>,
  None<DataBreaks<v5.Bounds, now.Bounds>>,
  None<DataBreaks<v5.Entry, now.Entry>>,
  None<DataBreaks<v5.Expect, now.Expect>>,
  None<DataBreaks<v5.Expiry, now.Expiry>>,
  None<ClassBreaks<v5.Kv, now.Kv>>,
  None<DataBreaks<v5.ListOptions, now.ListOptions>>,
  None<DataBreaks<v5.Written, now.Written>>,
  None<ClassBreaks<v5.LaneQueue, now.LaneQueue>>,
  None<DataBreaks<v5.LaneQueueSettings, now.LaneQueueSettings>>,
  None<DataBreaks<v5.LaneSendOptions, now.LaneSendOptions>>,
  None<DataBreaks<v5.LaneWorkOptions, now.LaneWorkOptions>>,
  None<DataBreaks<v5.HoldOptions, now.HoldOptions>>,
  None<ClassBreaks<v5.Lock, now.Lock>>,
  None<ClassBreaks<v5.Permit, now.Permit>>,
  None<DataBreaks<v5.Logger, now.Logger>>,
  None<DataBreaks<v5.Handler, now.Handler>>,
  None<DataBreaks<v5.Message, now.Message>>,
  None<ClassBreaks<v5.MessageQueue, now.MessageQueue>>,
  None<DataBreaks<v5.MessageQueueSettings, now.MessageQueueSettings>>,
  None<DataBreaks<v5.MessageSendOptions, now.MessageSendOptions>>,
  None<DataBreaks<v5.Middleware, now.Middleware>>,
  None<DataBreaks<v5.Operation, now.Operation>>,
  None<DataBreaks<v5.JobOutboxStatement, now.JobOutboxStatement>>,
  None<DataBreaks<v5.OutboxOptions, now.OutboxOptions>>,
  None<DataBreaks<v5.OutboxStatement, now.OutboxStatement>>,
  None<MemberBreaks<typeof v5.outboxInsert, typeof now.outboxInsert>>,
  None<DataBreaks<v5.Sent, now.Sent>>,
  None<DataBreaks<v5.FailedMessage, now.FailedMessage>>,
  None<DataBreaks<v5.Failure, now.Failure>>,
  None<DataBreaks<v5.WorkOptions, now.WorkOptions>>,
  None<DataBreaks<v5.Backoff, now.Backoff>>,
  None<DataBreaks<v5.RetryOptions, now.RetryOptions>>,
  None<ClassBreaks<v5.Schedule, now.Schedule>>,
  None<DataBreaks<v5.ScheduleSettings, now.ScheduleSettings>>,
  None<DataBreaks<v5.ScheduleOptions, now.ScheduleOptions>>,
  None<DataBreaks<v5.Timer, now.Timer>>,
  None<ClassBreaks<v5.Timers, now.Timers>>,
  None<DataBreaks<v5.PublishOptions, now.PublishOptions>>,
  None<DataBreaks<v5.SubscribeOptions, now.SubscribeOptions>>,
  None<ClassBreaks<v5.Topic, now.Topic>>,
  None<ClassBreaks<v5.Transaction, now.Transaction>>,
  None<MemberBreaks<typeof v5.verifyWebhook, typeof now.verifyWebhook>>,
  None<DataBreaks<v5.Worker, now.Worker>>,
  None<MemberBreaks<typeof v5.withBroker, typeof testing.withBroker>>,
  None<MemberBreaks<typeof v5.startBroker, typeof testing.startBroker>>,
  None<DataBreaks<v5.TestJob, testing.TestJob>>,
  None<DataBreaks<v5.TestJobFields, testing.TestJobFields>>,
  None<MemberBreaks<typeof v5.testJob, typeof testing.testJob>>,
  None<DataBreaks<v5.Commit, testing.Commit>>,
  None<MemberBreaks<typeof v5.recordTransactions, typeof testing.recordTransactions>>,
  None<MemberBreaks<typeof v5.testMessage, typeof testing.testMessage>>,
  None<DataBreaks<v5.DevControls, testing.DevControls>>,
  None<DataBreaks<v5.FaultEvent, testing.FaultEvent>>,
  None<DataBreaks<v5.InlineOptions, testing.InlineOptions>>,
  None<DataBreaks<v5.TestMode, testing.TestMode>>,
  None<MemberBreaks<typeof v5.inline, typeof testing.inline>>,
  None<MemberBreaks<typeof v5.record, typeof testing.record>>,
  None<MemberBreaks<typeof v5.redirect, typeof testing.redirect>>,
  None<DataBreaks<v5.SentMessage, testing.SentMessage>>,
  None<DataBreaks<v5.BrokerOptions, testing.BrokerOptions>>,
  None<DataBreaks<v5.Broker, testing.Broker>>,
  None<DataBreaks<v5.TestBroker, testing.TestBroker>>,
  None<DataBreaks<v5.DevBroker, testing.DevBroker>>,
];

export type Release06 = [
  None<ClassBreaks<v6.Kv, now.Kv>>,
  None<ClassBreaks<v6.LaneQueue, now.LaneQueue>>,
  None<ClassBreaks<v6.MessageQueue, now.MessageQueue>>,
];

export type Release07 = [
  None<DataBreaks<v7.AdjustableWorker, now.AdjustableWorker>>,
  None<DataBreaks<v7.BatchHandler, now.BatchHandler>>,
  None<DataBreaks<v7.BatchMessage, now.BatchMessage>>,
  None<DataBreaks<v7.BatchOptions, now.BatchOptions>>,
  None<DataBreaks<v7.ClientOptions, now.ClientOptions>>,
  None<DataBreaks<v7.Job, now.Job>>,
  None<DataBreaks<v7.MessageQueueSettings, now.MessageQueueSettings>>,
  None<ClassBreaks<v7.JobHandle, now.JobHandle>>,
  None<ClassBreaks<v7.LaneQueue, now.LaneQueue>>,
  None<ClassBreaks<v7.MessageQueue, now.MessageQueue>>,
  None<ClassBreaks<v7.Sleep, now.Sleep>>,
  None<MemberBreaks<typeof v7.testBatch, typeof testing.testBatch>>,
  None<DataBreaks<{ at: string }, now.AsJson<{ at: Date }>>>,
];

/** A stand-in without `setConcurrency` is a `Worker`. */
export function workers(queue: now.MessageQueue): now.Worker[] {
  const real: ReturnType<typeof queue.jobWorker> = queue.jobWorker();
  real.setConcurrency(2);
  return [real, { run: async () => {}, stop() {} }];
}

type Send = Parameters<now.Transaction['send']>;

export async function programs(client: now.Client, options: now.SubscribeOptions): Promise<string | undefined> {
  const forward = (...args: Send): now.Transaction => client.transaction().send(...args);
  forward('orders', 1, { lane: 'a' });
  forward(client.laneQueue('orders'), 1, { lane: 'a' });
  forward(client.messageQueue('emails'), 1, { delayMs: 1 });
  // @ts-expect-error The payload has the wrong type.
  client.transaction().send(client.laneQueue<{ total: number }>('orders'), { total: '20' });

  const toLanes: now.SubscribeOptions = { queue: client.laneQueue('orders'), raw: true };
  await client.topic('events').subscribe(toLanes);
  await client.topic('events').publish(1, { attributes: { price: 120, currency: 'EUR' } });
  // @ts-expect-error An attribute is text or a number.
  await client.topic('events').publish(1, { attributes: { urgent: true } });
  return options.queue?.toUpperCase();
}
