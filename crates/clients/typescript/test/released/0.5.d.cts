// The public types of release 0.5, without comments. A class with private fields matches only itself, so references to
// classes, and to the generated types, lead to today's.
import type * as now from 'laneway';

export type CallOptions<R extends keyof now.api.Routes> = Omit<now.api.Routes[R], 'query' | 'response'> & {
  query?: now.api.Routes[R] extends {
    query: infer Query;
  }
    ? Query
    : never;
  headers?: Record<string, string>;
  timeoutMs?: number;
};
export declare class Client {
  constructor(options?: ClientOptions);
  use(middleware: Middleware): this;
  laneQueue<T = unknown>(name: string): now.LaneQueue<T>;
  messageQueue<T = unknown>(name: string): now.MessageQueue<T>;
  topic<T = unknown>(name: string): now.Topic<T>;
  findMessage(id: string): Promise<now.api.FoundMessage | undefined>;
  job<R = unknown>(id: string): now.JobHandle<R>;
  jobs(filter?: JobFilter): AsyncGenerator<JobStatus>;
  workflow(options?: WorkflowOptions): now.Workflow;
  workflowHandle(id: string): now.WorkflowHandle;
  topics(): Promise<TopicInfo[]>;
  schedule<T = unknown>(name: string): now.Schedule<T>;
  schedules(): Promise<ScheduleInfo[]>;
  kv<T = unknown>(namespace: string): now.Kv<T>;
  lock(
    name: string,
    options?: {
      limit?: number;
    },
  ): now.Lock;
  timers<T = unknown>(queue: string): now.Timers<T>;
  transaction(): now.Transaction;
  call<R extends keyof now.api.Routes>(
    route: R,
    ...[options]: object extends CallOptions<R> ? [options?: CallOptions<R>] : [options: CallOptions<R>]
  ): Promise<now.api.Routes[R]['response']>;
  close(): Promise<void>;
}
export interface ClientOptions {
  urls?: string | readonly string[];
  token?: string;
  caFile?: string;
  timeoutMs?: number;
  deliveryTimeoutMs?: number;
  bufferMessages?: number;
  bufferBytes?: number;
  bigints?: boolean;
  logger?: Logger;
}
export declare class AuthError extends LanewayError {}
export declare class ConditionError extends TransactionError {
  readonly namespace: string;
  readonly key: string;
  readonly reason: string;
  readonly value: unknown;
  readonly version: number;
}
export declare class DeadLetter extends Error {
  readonly name = 'DeadLetter';
}
export declare class InvalidRequestError extends LanewayError {}
export declare class JobError extends LanewayError {
  readonly jobId: string;
  readonly state: 'failed' | 'cancelled' | 'skipped';
  readonly reason: string | undefined;
  readonly error: string | undefined;
}
export declare class LanewayError extends Error {
  readonly code: string;
  readonly status: number | undefined;
  readonly retryable: boolean;
  constructor(message: string, { code, status, retryable, cause }: Details);
}
export declare class LockLostError extends LanewayError {}
export declare class NotFoundError extends LanewayError {}
export declare class OutcomeUnknownError extends LanewayError {
  readonly cause: now.LanewayError;
  constructor(cause: now.LanewayError, retryable: boolean);
}
export declare class Postpone extends Error {
  readonly name = 'Postpone';
  readonly delayMs: number;
  constructor(delayMs: number);
}
export declare class RetryAfter extends Error {
  readonly name = 'RetryAfter';
  readonly delayMs: number;
  constructor(delayMs: number, reason?: string);
}
export declare class SignatureError extends LanewayError {}
export declare class TransactionError extends LanewayError {}
export declare class UnavailableError extends LanewayError {
  constructor(
    message: string,
    details: Details & {
      maybeApplied?: boolean;
    },
  );
}
export interface LaneQueueInfo extends Info<
  Omit<now.api.QueueDetailWithLaneCount, 'options' | 'partitions' | 'totals'>,
  'name' | 'retainedBytes'
> {
  options: Info<
    now.api.QueueOptions,
    'retryLimit' | 'dedupWindowSeconds' | 'retentionEnabled' | 'completedRetentionSeconds'
  >;
  partitions: Info<now.api.LaneRow, 'name'>[];
  totals: Info<now.api.MessageCounts, 'total' | 'pending' | 'processing' | 'completed' | 'deadLetter'>;
}
export interface MessageQueueInfo extends Info<
  Omit<now.api.Queue, 'approximate' | 'jobs' | 'redrive'>,
  'name' | 'type' | 'paused' | 'retention'
> {
  redrive?: Info<now.api.RedrivePolicy, 'deadLetterQueue' | 'maxReceiveCount'> | null;
  approximate?: Info<
    now.api.QueueCounts,
    'visible' | 'inFlight' | 'delayed' | 'deadLettered' | 'oldestVisibleAgeMs'
  > | null;
  jobs?:
    | (Info<Omit<now.api.JobCounts, 'throttledBy'>, 'scheduled' | 'expired' | 'priorities'> & {
        throttledBy: string[];
      })
    | null;
}
export type ScheduleInfo = Info<now.api.Schedule, 'name' | 'queue'>;
export type SubscriptionInfo = Info<now.api.TopicSubscription, 'id'>;
export type TopicInfo = Info<now.api.Topic, 'name' | 'type' | 'subscriptions'>;
export type AsJson<T> = unknown extends T
  ? T
  : T extends JsonValue
    ? T
    : T extends {
          toJSON(): infer Json;
        }
      ? AsJson<Json>
      : T extends symbol | ((...args: never) => unknown)
        ? undefined
        : T extends readonly (infer Item)[]
          ? Item[] extends T
            ? AsJson<Item>[]
            : {
                [K in keyof T]: AsJson<T[K]>;
              }
          : {
              [K in keyof T]: AsJson<T[K]>;
            };
export declare class JobCall<R = unknown> {
  get name(): string;
  get args(): unknown;
}
export type JobCallOptions = Pick<
  MessageSendOptions,
  'delayMs' | 'priority' | 'attributes' | 'maxAttempts' | 'backoff'
>;
export type JobSendOptions = Pick<MessageSendOptions, 'jobId' | 'group' | 'keepMs' | 'ttlMs'>;
export interface Job {
  readonly id: string | undefined;
  readonly name?: string;
  readonly queue?: string;
  readonly maxAttempts?: number | undefined;
  readonly attempt: number;
  readonly attributes: Readonly<Record<string, string>>;
  readonly workflow: string | undefined;
  readonly step: string | undefined;
  readonly lastProgress: unknown;
  readonly signal: AbortSignal;
  progress(value: unknown): void;
  results<R = unknown>(step: string): Promise<R[]>;
  add(step: string, calls: KeyedCalls): Promise<number>;
}
export type KeyedCalls = Readonly<Record<string, now.JobCall>> | Iterable<readonly [string, now.JobCall]>;
export declare class JobDefinition<Args = unknown, R = unknown> extends JobSender<Args, R> {
  run(args: Args, job?: Job): Promise<R>;
}
export interface JobOptions extends RetryOptions {
  schema?: StandardSchema | undefined;
  retryOn?: readonly ErrorClass[];
  giveUpOn?: readonly ErrorClass[];
  timeoutMs?: number;
  cron?: string;
  everyMs?: number;
  timeZone?: string;
}
export interface JobFilter {
  queue?: string;
  name?: string;
  state?: now.api.JobState;
  since?: Date;
}
export declare class JobHandle<R = unknown> {
  readonly id: string;
  readonly duplicate: boolean;
  status(): Promise<JobStatus<R>>;
  result(options?: WaitOptions): Promise<R>;
  cancel(): Promise<boolean>;
}
export type JobStatus<R = unknown> = Omit<now.api.Job, 'result'> & {
  result: R | null;
};
export interface WaitOptions {
  timeoutMs?: number;
}
export declare class WorkflowHandle {
  readonly id: string;
  readonly duplicate: boolean;
  status(): Promise<WorkflowStatus>;
  wait(options?: WaitOptions): Promise<WorkflowStatus>;
  cancel(): Promise<boolean>;
  results<R = unknown>(step: string): Promise<R[]>;
  jobs<R = unknown>(
    step: string,
    options?: {
      state?: now.api.JobState;
    },
  ): AsyncGenerator<JobStatus<R>>;
}
export type WorkflowStatus = now.api.Workflow;
export interface DeclareOptions<Args = unknown> extends RetryOptions {
  schema?: StandardSchema<Args, unknown> | undefined;
}
export declare class JobSender<Args = unknown, R = unknown> {
  readonly name: string;
  send(args: Args, options?: MessageSendOptions): Promise<now.JobHandle<R>>;
  call(args: Args, options?: JobCallOptions): now.JobCall<R>;
}
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?:
      | {
          readonly input: Input;
          readonly output: Output;
        }
      | undefined;
  };
}
export interface StepOptions {
  after?: readonly string[];
  when?: 'succeeded' | 'failed' | 'ended';
}
export declare class Workflow {
  step(name: string, calls?: readonly now.JobCall[], options?: StepOptions): string;
  start(): Promise<now.WorkflowHandle>;
}
export interface WorkflowOptions {
  key?: string;
  keepMs?: number;
  timeoutMs?: number;
  onFailure?: 'continue' | 'park';
}
export interface Due {
  delayMs?: number;
  deliverAt?: Date;
}
export interface KeyLimits {
  rate?: Rate;
  maxInFlight?: number;
}
export interface Limits extends KeyLimits {
  perKey?: KeyLimits;
}
export interface Rate {
  count: number;
  perSeconds: number;
  burst?: number;
}
export declare class RawJson {
  constructor(text: string);
  get text(): string;
}
export interface Bounds {
  min?: number;
  max?: number;
}
export interface Entry<T = unknown> {
  readonly key: string;
  readonly value: T;
  readonly version: number;
  readonly expiresAt: Date | undefined;
}
export interface Expect {
  expect?: number;
}
export type Expiry =
  | {
      ttlMs: number;
      forever?: never;
    }
  | {
      forever: true;
      ttlMs?: never;
    };
export declare class Kv<T = unknown> {
  readonly namespace: string;
  get(key: string): Promise<Entry<T> | undefined>;
  getMany(keys: readonly string[]): Promise<Map<string, Entry<T>>>;
  list(prefix?: string, options?: ListOptions): Promise<Entry<T>[]>;
  put(key: string, value: T | now.RawJson, options: Expiry & Expect): Promise<Written<T>>;
  putIfAbsent(key: string, value: T | now.RawJson, options: Expiry): Promise<Written<T>>;
  delete(key: string, options?: Expect): Promise<Written<T>>;
  incr(key: string, delta: number, options: Expiry & Bounds): Promise<Written<T>>;
}
export interface ListOptions {
  after?: string;
  limit?: number;
}
export interface Written<T = unknown> {
  readonly applied: boolean;
  readonly reason: 'exists' | 'absent' | 'version' | 'limit' | 'type' | undefined;
  readonly value: T | null;
  readonly version: number;
}
export declare class LaneQueue<T = unknown> extends Queue<T, [options: LaneWorkOptions]> {
  send(data: T | now.RawJson, options?: LaneSendOptions): Promise<Sent>;
  create(settings?: LaneQueueSettings): Promise<void>;
  info(): Promise<LaneQueueInfo>;
  rate(group: string): Promise<Rate | null>;
  setRate(group: string, rate: Rate | null): Promise<void>;
}
export interface LaneQueueSettings {
  retryLimit?: number;
  retryDelayMs?: number;
  leaseExpiryLimit?: number;
  onExhausted?: 'deadLetter' | 'park';
  dedupWindowMs?: number;
  completedRetentionMs?: number;
}
export interface LaneSendOptions {
  lane?: string;
  dedupId?: string;
}
export interface LaneWorkOptions extends WorkOptions {
  group: string;
  start?: 'oldest' | 'new';
}
export interface HoldOptions {
  ttlMs?: number;
  timeoutMs?: number;
}
export declare class Lock {
  readonly name: string;
  acquire(options: { ttlMs: number; owner?: string }): Promise<now.Permit | undefined>;
  hold<T>(work: (permit: now.Permit) => T | Promise<T>, options?: HoldOptions): Promise<T>;
}
export declare class Permit {
  readonly owner: string;
  get token(): number;
  get held(): boolean;
  renew(): Promise<void>;
  release(): Promise<boolean>;
}
export interface Logger {
  warn(text: string): void;
  error?(text: string, error: unknown): unknown;
}
export type Handler<T = unknown> = (message: Message<T>) => unknown;
export interface Message<T = unknown> {
  readonly id: string;
  readonly queue: string;
  readonly lane: string | undefined;
  readonly data: T;
  readonly body: string;
  readonly attempt: number;
  readonly attributes: Readonly<Record<string, string>>;
  readonly signal: AbortSignal;
}
export declare class MessageQueue<T = unknown> extends Queue<T, [options?: WorkOptions]> {
  send(data: T | now.RawJson, options?: MessageSendOptions): Promise<Sent>;
  job<Input, Output, R>(
    name: string,
    handler: (args: Output, job: Job) => R,
    options: JobOptions & {
      schema: StandardSchema<Input, Output>;
    },
  ): now.JobDefinition<Input, JobResult<R>>;
  job<Args = void, R = unknown>(
    name: JobName<Args>,
    handler: (args: Args, job: Job) => R,
    options?: JobOptions & {
      schema?: undefined;
    },
  ): now.JobDefinition<Args, JobResult<R>>;
  declare<Args = void, R = unknown>(name: string, options?: DeclareOptions<Args>): now.JobSender<Args, R>;
  workJobs(options?: WorkOptions): Promise<void>;
  jobWorker(options?: WorkOptions): Worker;
  cancel(id: string): Promise<boolean>;
  reschedule(id: string, due: Due): Promise<Date>;
  create(settings?: MessageQueueSettings): Promise<void>;
  info(): Promise<MessageQueueInfo>;
}
export interface MessageQueueSettings {
  fifo?: boolean;
  deadLetterQueue?: string;
  maxReceives?: number;
  retryDelayMs?: number;
  retentionMs?: number;
  contentBasedDeduplication?: boolean;
  limits?: Limits | null;
  onExhausted?: 'deadLetter' | 'park';
  deadLetterOnExpiry?: boolean;
  encryptionEnabled?: boolean;
}
export interface MessageSendOptions extends Due, RetryOptions {
  group?: string;
  dedupId?: string;
  priority?: number;
  uniqueKey?: string;
  onDuplicate?: 'ignore' | 'replace';
  ttlMs?: number;
  keepMs?: number;
  jobId?: string;
  attributes?: Record<string, string>;
}
export type Middleware = (operation: Operation, next: () => Promise<unknown>) => unknown;
export type Operation =
  | (Described & {
      readonly kind: 'job';
      readonly job: Job;
    })
  | (Omit<Described, 'attributes'> & {
      readonly kind: 'send';
      readonly attributes: Record<string, string>;
    })
  | (Described & {
      readonly kind: 'message';
      readonly message: Message;
    });
export interface JobOutboxStatement<R = unknown> extends OutboxStatement {
  handle: now.JobHandle<R>;
}
export type OutboxOptions = (
  | MessageSendOptions
  | (LaneSendOptions & {
      lane: string;
    })
) & {
  table?: string;
};
export interface OutboxStatement {
  text: string;
  values: (string | null)[];
}
export declare function outboxInsert<R>(
  call: now.JobCall<R>,
  options?: JobSendOptions & Pick<OutboxOptions, 'table'>,
): Promise<JobOutboxStatement<R>>;
export declare function outboxInsert(queue: string, data: unknown, options?: OutboxOptions): OutboxStatement;
export interface Sent {
  readonly id: string;
  readonly duplicate: boolean;
  readonly jobId?: string;
}
export interface FailedMessage {
  readonly id: string;
  readonly lane: string | undefined;
  readonly origin: string;
  readonly error: string;
  readonly attempts: number;
  readonly failedAt: Date;
  readonly body: string;
  readonly isTruncated: boolean;
  readonly failures?: readonly Failure[];
  readonly jobName?: string;
  readonly jobId?: string;
}
export interface Failure {
  readonly at: Date;
  readonly attempt: number;
  readonly error: string;
  readonly expired: boolean;
  readonly errorClass: string | undefined;
  readonly stack: string | undefined;
}
export interface WorkOptions {
  concurrency?: number;
  prefetch?: number;
  leaseSeconds?: number;
  retryDelayMs?: number;
  timeoutMs?: number;
  shutdownTimeoutMs?: number;
}
export interface Backoff {
  delayMs: number;
  maxDelayMs?: number;
  exponential?: boolean;
}
export interface RetryOptions {
  maxAttempts?: number;
  backoff?: Backoff;
}
export declare class Schedule<T = unknown> {
  readonly name: string;
  put(data: T | now.RawJson, settings: ScheduleSettings): Promise<ScheduleInfo>;
  info(): Promise<ScheduleInfo>;
  run(): Promise<Sent>;
  delete(): Promise<void>;
}
export interface ScheduleSettings extends Pick<
  MessageSendOptions,
  'attributes' | 'group' | 'priority' | 'ttlMs' | 'uniqueKey' | 'keepMs' | 'maxAttempts' | 'backoff'
> {
  queue: string;
  lane?: string;
  cron?: string;
  everyMs?: number;
  timeZone?: string;
  missed?: 'latest' | 'all' | 'none';
  paused?: boolean;
}
export interface ScheduleOptions {
  delayMs: number;
  lane?: string;
}
export interface Timer {
  readonly key: string;
  readonly lane: string;
  readonly deliverAt: Date;
  readonly messageId: string;
}
export declare class Timers<T = unknown> {
  readonly queue: string;
  schedule(key: string, data: T | now.RawJson, options: ScheduleOptions): Promise<string>;
  cancel(key: string): Promise<boolean>;
  peek(key: string): Promise<
    | (Timer & {
        readonly data: T;
      })
    | undefined
  >;
  list(options?: ListOptions): Promise<Timer[]>;
}
export interface PublishOptions<Value extends AttributeValue = string> {
  attributes?: Record<string, Value>;
  subject?: string;
  group?: string;
  dedupId?: string;
}
export interface SubscribeOptions {
  queue?: any;
  url?: string;
  raw?: boolean;
  filter?: Record<string, unknown>;
  filterScope?: 'attributes' | 'body';
  deadLetterQueue?: string;
}
export declare class Topic<T = unknown> {
  readonly name: string;
  create(settings?: { contentBasedDeduplication?: boolean }): Promise<void>;
  info(): Promise<TopicInfo>;
  delete(): Promise<void>;
  publish(data: T | now.RawJson, options?: PublishOptions<AttributeValue>): Promise<Sent>;
  publish(data: T | now.RawJson, options?: PublishOptions): Promise<Sent>;
  subscribe(options: SubscribeOptions): Promise<string>;
  setFilter(
    id: string,
    filter: Record<string, unknown> | null,
    options?: Pick<SubscribeOptions, 'filterScope'>,
  ): Promise<void>;
  subscriptions(): Promise<SubscriptionInfo[]>;
  unsubscribe(id: string): Promise<void>;
}
export declare class Transaction {
  ack(message: Message): this;
  send<R>(call: now.JobCall<R>, options?: JobSendOptions): now.JobHandle<R>;
  send<T>(
    queue: now.LaneQueue<T> | now.MessageQueue<T> | string,
    data: T | now.RawJson,
    options?: LaneSendOptions & MessageSendOptions,
  ): this;
  kvPut(namespace: string, key: string, value: unknown, options: Expiry & Expect): this;
  kvPutIfAbsent(namespace: string, key: string, value: unknown, options: Expiry): this;
  kvDelete(namespace: string, key: string, options?: Expect): this;
  kvIncr(namespace: string, key: string, delta: number, options: Expiry & Bounds): this;
  guard(permit: now.Permit): this;
  schedule(queue: string, key: string, data: unknown, options: ScheduleOptions): this;
  cancelTimer(queue: string, key: string): this;
  commit(): Promise<void>;
}
export declare function verifyWebhook(
  secret: string,
  header: string | string[] | null | undefined,
  body: string | Uint8Array,
  toleranceMs?: number,
): void;
export interface Worker {
  run(): Promise<void>;
  stop(): void;
}
export declare function withBroker<T>(options: BrokerOptions, test: (broker: DevBroker) => T | Promise<T>): Promise<T>;
export declare function startBroker(options?: BrokerOptions): Promise<DevBroker>;
export interface TestJob extends Job {
  readonly added: Record<string, Record<string, now.JobCall>>;
}
export interface TestJobFields extends Partial<Omit<Job, 'progress' | 'results' | 'add'>> {
  results?: Record<string, unknown[]>;
}
export declare function testJob(fields?: TestJobFields): TestJob;
export interface Commit {
  readonly acked: Message[];
  readonly sent: {
    queue: string;
    lane: string;
    data: unknown;
    options?: MessageSendOptions;
    name?: string;
  }[];
  readonly writes: now.api.KvOperation[];
  readonly timers: (Omit<now.api.TimerOperation, 'payload'> & {
    payload?: unknown;
  })[];
}
export declare function recordTransactions(
  client: now.Client,
  options?: {
    error?: Error;
  },
): Commit[];
export declare function testMessage<T>(data: T, fields?: Partial<Omit<Message, 'data'>>): Message<T>;
export interface DevControls {
  advance(ms: number): Promise<void>;
  setFaults(
    faults: string,
    options?: {
      seed?: number;
    },
  ): Promise<void>;
  faults(): Promise<FaultEvent[]>;
  report(): Promise<string>;
}
export interface FaultEvent {
  fault: string;
  queue: string;
  message: string | null;
  detail: string;
}
export interface InlineOptions {
  throwErrors?: boolean;
}
export interface TestMode {
  readonly sent: readonly SentMessage[];
  readonly stop: () => void;
}
export declare function inline(options?: InlineOptions): TestMode;
export declare function record(): TestMode;
export declare function redirect(url: string): () => Promise<void>;
export interface SentMessage {
  readonly id: string;
  readonly queue: string;
  readonly name: string | undefined;
  readonly data: unknown;
  readonly lane: string | undefined;
  readonly attributes: Readonly<Record<string, string>>;
  readonly options: Readonly<Record<string, unknown>>;
  readonly state: now.api.JobState;
  readonly attempts: number;
  readonly result: unknown;
  readonly error: unknown;
}
export interface BrokerOptions {
  binary?: string;
  timeoutMs?: number;
  redirect?: boolean;
  faults?: string;
  seed?: number;
  nodes?: number;
}
export interface Broker {
  readonly url: string;
  stop(): Promise<void>;
}
export interface TestBroker extends Broker {
  client(options?: Omit<ClientOptions, 'urls'>): now.Client;
}
export interface DevBroker extends TestBroker, DevControls {
  readonly urls: readonly string[];
}
interface Details {
  code: string;
  status?: number | undefined;
  retryable?: boolean;
  cause?: unknown;
}
type Info<T, Always extends keyof T> = Pick<T, Always> & Partial<Omit<T, Always>>;
type JsonValue =
  | Kept
  | readonly JsonValue[]
  | {
      readonly [key: string]: JsonValue;
    };
type ErrorClass = abstract new (...args: never) => unknown;
type Validated<T> =
  | {
      readonly value: T;
      readonly issues?: undefined;
    }
  | {
      readonly issues: readonly Issue[];
    };
export declare abstract class Queue<T, Options extends [WorkOptions?]> {
  readonly name: string;
  work(handler: Handler<T>, ...options: Options): Promise<void>;
  worker(handler: Handler<T>, ...[options]: Options): Worker;
  handler(handler: Handler<T>, ...[options]: Options): Handler<T>;
  findMessage(id: string): Promise<now.api.FoundMessage | undefined>;
  deadLetters(limit?: number): Promise<FailedMessage[]>;
  replay(
    id?: string,
    options?: {
      onlyFailedGroup?: boolean;
    },
  ): Promise<number>;
}
export type JobResult<R> = IfKept<Awaited<R>, Awaited<R>, AsJson<Awaited<R>>>;
export type JobName<Args> = IfKept<
  Args,
  string,
  'the arguments arrive as JSON: declare a Date as a string and a class as its fields, or add a schema'
>;
interface Described {
  readonly queue: string;
  readonly name: string | undefined;
  readonly data: unknown;
  readonly attributes: Readonly<Record<string, string>>;
}
type AttributeValue = string | number | bigint;
type Kept = string | number | boolean | bigint | null | undefined | void;
interface Issue {
  readonly message: string;
  readonly path?:
    | readonly (
        | PropertyKey
        | {
            readonly key: PropertyKey;
          }
      )[]
    | undefined;
}
type IfKept<T, Yes, No> = ({
  kept: Yes;
} & Record<string, No>)[[AsJson<T>] extends [T] ? 'kept' : any];
