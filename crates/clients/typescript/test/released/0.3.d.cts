// The public types of release 0.3, without comments. A class with private fields matches only itself, so references to
// classes lead to today's.
import type * as now from 'laneway';

export declare class Client {
  constructor(options?: ClientOptions);
  laneQueue<T = unknown>(name: string): now.LaneQueue<T>;
  messageQueue<T = unknown>(name: string): now.MessageQueue<T>;
  topic<T = unknown>(name: string): now.Topic<T>;
  topics(): Promise<TopicInfo[]>;
  schedule<T = unknown>(name: string): now.Schedule<T>;
  schedules(): Promise<ScheduleInfo[]>;
  kv<T = unknown>(namespace: string): now.Kv<T>;
  lock(name: string, options?: { limit?: number }): now.Lock;
  timers<T = unknown>(queue: string): now.Timers<T>;
  transaction(): now.Transaction;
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
  logger?: { warn(text: string): void };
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
export declare class RetryAfter extends Error {
  readonly name = 'RetryAfter';
  readonly delayMs: number;
  constructor(delayMs: number, reason?: string);
}
export declare class SignatureError extends LanewayError {}
export declare class TransactionError extends LanewayError {}
export declare class UnavailableError extends LanewayError {
  constructor(message: string, details: Details & { maybeApplied?: boolean });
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
export type Expiry = { ttlMs: number; forever?: never } | { forever: true; ttlMs?: never };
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
export declare class Lock {
  readonly name: string;
  acquire(options: { ttlMs: number; owner?: string }): Promise<now.Permit | undefined>;
}
export declare class Permit {
  readonly owner: string;
  get token(): number;
  get held(): boolean;
  renew(): Promise<void>;
  release(): Promise<boolean>;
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
  deadLetterOnExpiry?: boolean;
  encryptionEnabled?: boolean;
}
export interface MessageSendOptions extends Due {
  group?: string;
  dedupId?: string;
  priority?: number;
  uniqueKey?: string;
  onDuplicate?: 'ignore' | 'replace';
  ttlMs?: number;
  attributes?: Record<string, string>;
}
export interface Sent {
  readonly id: string;
  readonly duplicate: boolean;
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
}
export interface WorkOptions {
  concurrency?: number;
  leaseSeconds?: number;
  shutdownTimeoutMs?: number;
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
  'attributes' | 'group' | 'priority' | 'ttlMs' | 'uniqueKey'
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
  peek(key: string): Promise<(Timer & { readonly data: T }) | undefined>;
  list(options?: ListOptions): Promise<Timer[]>;
}
export interface PublishOptions {
  attributes?: Record<string, string>;
  subject?: string;
  group?: string;
  dedupId?: string;
}
export declare class Topic<T = unknown> {
  readonly name: string;
  create(settings?: { contentBasedDeduplication?: boolean }): Promise<void>;
  info(): Promise<TopicInfo>;
  delete(): Promise<void>;
  publish(data: T | now.RawJson, options?: PublishOptions): Promise<Sent>;
  subscribe(options: SubscribeOptions): Promise<string>;
  subscriptions(): Promise<SubscriptionInfo[]>;
  unsubscribe(id: string): Promise<void>;
}
export declare class Transaction {
  ack(message: Message): this;
  send<T>(queue: now.LaneQueue<T> | string, data: T | now.RawJson, options?: LaneSendOptions): this;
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
export interface LaneQueueInfo {
  name: string;
  options: Required<LaneOptions>;
  partitions: { name: string }[];
  totals: { total: number; pending: number; processing: number; completed: number; deadLetter: number };
  retainedBytes: number;
}
export interface MessageQueueInfo {
  name: string;
  type: 'standard' | 'fifo';
  paused: boolean;
  retention: number;
  redrive?: { deadLetterQueue: string; maxReceiveCount: number } | null;
  approximate?: {
    visible: number;
    inFlight: number;
    delayed: number;
    deadLettered: number;
    oldestVisibleAgeMs: number;
  } | null;
  limits?: WireLimits | null;
  jobs?: {
    scheduled: number;
    expired: number;
    priorities: { priority: number; visible: number; inFlight: number }[];
    throttledBy: string[];
  } | null;
}
export interface ScheduleInfo {
  name: string;
  queue: string;
  paused?: boolean | null;
  nextRuns?: string[];
  lastRunAt?: string | null;
  lastError?: string | null;
}
export interface SubscribeOptions {
  queue?: string;
  url?: string;
  raw?: boolean;
  filter?: Record<string, unknown>;
  filterScope?: 'attributes' | 'body';
  deadLetterQueue?: string;
}
export interface SubscriptionInfo {
  id: string;
  queue?: string | null;
  url?: string | null;
  backlog?: number | null;
  lastError?: string | null;
}
export interface TopicInfo {
  name: string;
  type: 'standard' | 'fifo';
  subscriptions: number;
}
export interface Worker {
  run(): Promise<void>;
  stop(): void;
}
export declare function startBroker(options?: BrokerOptions): Promise<Broker>;
export interface BrokerOptions {
  binary?: string;
  timeoutMs?: number;
}
export interface Broker {
  readonly url: string;
  stop(): Promise<void>;
}
interface Details {
  code: string;
  status?: number | undefined;
  retryable?: boolean;
  cause?: unknown;
}
declare abstract class Queue<T, Options extends [WorkOptions?]> {
  readonly name: string;
  work(handler: Handler<T>, ...options: Options): Promise<void>;
  worker(handler: Handler<T>, ...[options]: Options): Worker;
  deadLetters(limit?: number): Promise<FailedMessage[]>;
  replay(id?: string, options?: { onlyFailedGroup?: boolean }): Promise<number>;
}
interface LaneOptions {
  retryLimit?: number;
  dedupWindowSeconds?: number;
  retentionEnabled?: boolean;
  completedRetentionSeconds?: number;
}
interface WireLimits extends WireKeyLimits {
  perKey?: WireKeyLimits | null;
}
interface WireKeyLimits {
  rate?: WireRate | null;
  maxInFlight?: number | null;
}
interface WireRate {
  count: number;
  per: number;
}
export {};
