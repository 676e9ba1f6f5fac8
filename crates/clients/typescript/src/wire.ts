/** The parts of the HTTP API that the library uses. A test checks them against the broker's OpenAPI document. */

export type QueueKind = 'lane' | 'message';

export interface Routes {
  'GET /v1/routing': { query: QueueQuery; response: Routing };

  'POST /api/v1/push': { body: { items: PushItem[] }; response: PushResult[] };
  'GET /api/v1/pop/queue/{queue}': { query: PopQuery; response: { messages: PoppedMessage[] } | undefined };
  'POST /api/v1/pop/queue/{queue}': {
    query: PopQuery;
    body: AckBatch;
    response: { messages: PoppedMessage[]; acks: AckResult[] };
  };
  'POST /api/v1/ack/batch': { body: AckBatch; response: AckResult[] };
  'POST /api/v1/lease/{lease}/extend': { body: { seconds: number }; response: { renewed: number } };
  'POST /api/v1/transaction': {
    body: { operations: Operation[]; kv: KvOperation[]; timers: TimerOperation[] };
    response: TransactionResponse;
  };
  'POST /api/v1/configure': { body: { queue: string; mode: 'merge'; options: LaneOptions }; response: unknown };
  'PATCH /api/v1/resources/queues/{queue}/controls': { body: { retryBackoffMs: number }; response: unknown };
  'GET /api/v1/resources/queues/{queue}': { response: LaneQueueInfo };
  'GET /api/v1/consumer-groups/{group}/queues/{queue}/rate': { response: { rate?: Rate | null } };
  'PUT /api/v1/consumer-groups/{group}/queues/{queue}/rate': { body: Rate; response: unknown };
  'DELETE /api/v1/consumer-groups/{group}/queues/{queue}/rate': { response: unknown };

  'POST /api/v1/kv': { body: { operations: KvOperation[] }; response: { results: KvResult[] } };
  'POST /api/v1/resources/kv/list': { body: PageQuery & { ns: string; prefix: string }; response: Page<KvRow> };
  'POST /api/v1/locks': { body: { operations: LockOperation[] }; response: { results: LockResult[] } };
  'POST /api/v1/timers': {
    body: { operations: TimerOperation[] };
    response: { results: { ok?: boolean; messageId?: string | null }[] };
  };
  'GET /api/v1/timers/{queue}': { query: PageQuery; response: Page<Partial<TimerRow>> };
  'GET /api/v1/timers/{queue}/{name}': { response: Partial<TimerRow> };

  'POST /v1/queues': { body: QueueSettings & { name: string; type: MessageQueueInfo['type'] }; response: unknown };
  'GET /v1/queues/{id}': { response: MessageQueueInfo };
  'PATCH /v1/queues/{id}': { body: QueueSettings; response: unknown };
  'POST /v1/queues/{id}/messages': { body: { messages: SendMessage[] }; response: { messages: SendResult[] } };
  'DELETE /v1/queues/{id}/messages/{message}': { response: unknown };
  'PATCH /v1/queues/{id}/messages/{message}': { body: Due; response: { deliverAt: string } };
  'POST /v1/queues/{id}/receive': {
    body: ReceiveRequest;
    response: { messages: ReceivedMessage[]; acks?: SettleResult[] };
  };
  'POST /v1/queues/{id}/ack': { body: { receipts: string[] }; response: SettleResponse };
  'POST /v1/queues/{id}/release': { body: { receipts: string[] }; response: SettleResponse };
  'POST /v1/queues/{id}/nack': { body: { receipts: Nack[] }; response: SettleResponse };
  'POST /v1/queues/{id}/dead-letter': { body: { receipts: Omit<Nack, 'delay'>[] }; response: SettleResponse };
  'POST /v1/queues/{id}/visibility': {
    body: { receipts: { receipt: string; visibilityTimeout: number }[] };
    response: SettleResponse;
  };

  'GET /v1/schedules': { query: CursorQuery; response: { schedules: ScheduleInfo[]; nextCursor?: string | null } };
  'GET /v1/schedules/{name}': { response: ScheduleInfo };
  'PUT /v1/schedules/{name}': { body: ScheduleSpec; response: ScheduleInfo };
  'DELETE /v1/schedules/{name}': { response: unknown };
  'POST /v1/schedules/{name}/run': { response: { messageId: string; duplicate?: boolean } };

  'POST /v1/topics': { body: { name: string; contentBasedDeduplication?: boolean }; response: unknown };
  'GET /v1/topics': { query: CursorQuery; response: { topics: TopicInfo[]; nextCursor?: string | null } };
  'GET /v1/topics/{topic}': { response: TopicInfo };
  'PATCH /v1/topics/{topic}': { body: { contentBasedDeduplication?: boolean }; response: unknown };
  'DELETE /v1/topics/{topic}': { response: unknown };
  'POST /v1/topics/{topic}/messages': { body: { messages: PublishMessage[] }; response: { messages: SendResult[] } };
  'POST /v1/topics/{topic}/subscriptions': { body: SubscribeOptions; response: { id: string } };
  'GET /v1/topics/{topic}/subscriptions': {
    query: CursorQuery;
    response: { subscriptions: SubscriptionInfo[]; nextCursor?: string | null };
  };
  'DELETE /v1/topics/{topic}/subscriptions/{subscription}': { response: unknown };

  'GET /v1/dead-letters/messages': {
    query: QueueQuery & CursorQuery;
    response: { messages: Letter[]; nextCursor?: string | null };
  };
  'POST /v1/dead-letters/messages/{letter}/replay': {
    query: QueueQuery;
    body: { onlyFailedGroup?: boolean };
    response: unknown;
  };
  'POST /v1/dead-letters/tasks/replay': {
    query: QueueQuery;
    body: { origin?: string; onlyFailedGroup?: boolean };
    response: Task;
  };
  'GET /v1/dead-letters/tasks/{task}': { response: Task };
}

interface QueueQuery {
  kind: QueueKind;
  queue: string;
}

export interface CursorQuery {
  limit: number;
  cursor?: string;
}

export interface Routing {
  node: number;
  slots: number[];
  leaders: (number | null)[];
  queue?: { seed: string; slot?: number | null } | null;
}

export interface PushItem {
  queue: string;
  partition?: string;
  payload: unknown;
  transactionId: string;
}

export interface PushResult {
  message_id: string;
  status: 'queued' | 'duplicate' | 'error';
  error?: string | null;
  code?: string | null;
}

export interface PopQuery {
  consumerGroup: string;
  subscriptionMode: 'all' | 'new';
  partitions: number;
  leaseSeconds: number;
  batch?: number;
  wait?: boolean;
  timeout?: number;
}

export interface PoppedMessage {
  id: string;
  transactionId: string;
  data: unknown;
  partition: string;
  partitionId: string;
  leaseId: string;
  consumerGroup: string;
  deliveryAttempt: number;
  /** Only if the node has tracing on. */
  traceparent?: string | null;
}

export interface Ack {
  transactionId: string;
  partitionId: string;
  leaseId: string;
  consumerGroup: string;
  status: string;
  error?: string;
}

interface AckBatch {
  acknowledgments: Ack[];
}

export interface AckResult {
  success: boolean;
  error?: string | null;
}

export type Operation = ({ type: 'ack' } & Ack) | ({ type: 'push' } & PushItem);

export interface TransactionResponse {
  success: boolean;
  reason?: string | null;
  error?: string | null;
  failedIndex?: number;
  kvReason?: string;
  value?: unknown;
  version?: number;
}

interface PageQuery {
  after?: string;
  limit?: number;
}

export interface Page<Row> {
  rows: Row[];
  nextAfter?: string | null;
}

export interface KvOperation {
  op: string;
  ns: string;
  key?: string;
  keys?: string[];
  ttlSeconds?: number;
  expect?: number;
  required?: boolean;
}

export interface KvResult {
  applied?: boolean | null;
  reason?: string | null;
  value?: unknown;
  version?: number | null;
  rows?: KvRow[] | null;
  missing?: string[] | null;
  truncated?: boolean | null;
}

export interface KvRow {
  key: string;
  value?: unknown;
  version: number;
  expiresAt?: string | null;
}

export interface LockOperation {
  op: string;
  name: string;
  owner?: string;
  ttlSeconds?: number;
  limit?: number;
  slot?: number;
  token?: number;
}

export interface LockResult {
  acquired?: boolean | null;
  renewed?: boolean | null;
  released?: boolean | null;
  slot?: number | null;
  token?: number | null;
  guard?: { op: string; ns: string; key: string } | null;
}

export interface TimerOperation {
  op: string;
  queue: string;
  timerKey: string;
  partition?: string;
  delayMs?: number;
  txn?: string;
  payload?: string;
}

export interface TimerRow {
  timerKey: string;
  partition: string;
  deliverAt: string;
  messageId: string;
  payload?: string | null;
}

interface LaneOptions {
  retryLimit?: number;
  dedupWindowSeconds?: number;
  retentionEnabled?: boolean;
  completedRetentionSeconds?: number;
}

/** The broker's description of a lane queue. It has further fields, which `/openapi.json` lists. */
export interface LaneQueueInfo {
  name: string;
  options: Required<LaneOptions>;
  /** The lanes. */
  partitions: { name: string }[];
  /** `pending` follows the slowest group. */
  totals: { total: number; pending: number; processing: number; completed: number; deadLetter: number };
  retainedBytes: number;
}

export interface QueueSettings {
  retention?: number;
  contentBasedDeduplication?: boolean;
  redrive?: { deadLetterQueue: string; maxReceiveCount: number };
  retry?: { delay: number; backoff: 'exponential' };
  limits?: Limits | null;
  deadLetterOnExpiry?: boolean;
  encryptionEnabled?: boolean;
}

export interface Rate {
  count: number;
  /** In seconds. */
  per: number;
}

export interface KeyLimits {
  rate?: Rate | null;
  maxInFlight?: number | null;
}

export interface Limits extends KeyLimits {
  perKey?: KeyLimits | null;
}

/** The broker's description of a message queue. It has further fields, which `/openapi.json` lists. */
export interface MessageQueueInfo {
  name: string;
  type: 'standard' | 'fifo';
  paused: boolean;
  /** In seconds. */
  retention: number;
  /** `deadLetterQueue` is an id. */
  redrive?: { deadLetterQueue: string; maxReceiveCount: number } | null;
  /** Null while a partition is down. */
  approximate?: {
    visible: number;
    inFlight: number;
    delayed: number;
    deadLettered: number;
    oldestVisibleAgeMs: number;
  } | null;
  limits?: Limits | null;
  /** Null while a partition is down. `throttledBy` names the limits that hold messages back now. */
  jobs?: {
    scheduled: number;
    expired: number;
    priorities: { priority: number; visible: number; inFlight: number }[];
    throttledBy: string[];
  } | null;
}

export interface Due {
  delay?: number;
  deliverAt?: string;
}

interface JobMessage {
  body: string;
  attributes?: Record<string, string>;
  groupId?: string;
  priority?: number;
  uniqueKey?: string;
  ttl?: number;
}

export interface SendMessage extends JobMessage, Due {
  dedupId?: string;
  onDuplicate?: 'ignore' | 'replace';
}

export interface ScheduleSpec {
  queue: string;
  lane?: string;
  cron?: string;
  every?: number;
  timeZone?: string;
  missed?: 'latest' | 'all' | 'none';
  paused?: boolean;
  message: JobMessage;
}

/** The broker's description of a schedule, with times in RFC 3339. It has further fields, which `/openapi.json` lists. */
export interface ScheduleInfo {
  name: string;
  queue: string;
  paused?: boolean | null;
  nextRuns?: string[];
  lastRunAt?: string | null;
  lastError?: string | null;
}

/** The broker's description of a topic. It has further fields, which `/openapi.json` lists. */
export interface TopicInfo {
  name: string;
  type: 'standard' | 'fifo';
  subscriptions: number;
}

export interface PublishMessage {
  body: string;
  attributes?: Record<string, string>;
  subject?: string;
  groupId?: string;
  dedupId?: string;
}

/** It needs `queue` or `url`. */
export interface SubscribeOptions {
  /** The name of a message queue. */
  queue?: string;
  url?: string;
  /** Delivers the message itself instead of a JSON envelope. */
  raw?: boolean;
  /** A filter policy, as in Amazon SNS. */
  filter?: Record<string, unknown>;
  /** The default is `attributes`. */
  filterScope?: 'attributes' | 'body';
  /** The queue that gets undeliverable messages. Without one they are dropped. */
  deadLetterQueue?: string;
}

/** The broker's description of a topic's subscription. It has further fields, which `/openapi.json` lists. */
export interface SubscriptionInfo {
  id: string;
  queue?: string | null;
  url?: string | null;
  backlog?: number | null;
  lastError?: string | null;
}

interface ErrorDetail {
  code: string;
  message: string;
  retryable: boolean;
}

export interface SendResult {
  messageId?: string | null;
  duplicate?: boolean | null;
  error?: ErrorDetail | null;
}

interface ReceiveRequest {
  maxMessages: number;
  waitTime: number;
  visibilityTimeout: number;
  ack?: string[];
}

export interface ReceivedMessage {
  messageId: string;
  body: string;
  attributes: Record<string, string>;
  receiveCount: number;
  groupId?: string | null;
  receipt: string;
}

export interface Nack {
  receipt: string;
  error: string;
  delay?: number;
}

export interface SettleResponse {
  results: SettleResult[];
}

export interface SettleResult {
  ok: boolean;
  error?: ErrorDetail | null;
}

export interface Letter {
  id: string;
  orderingKey?: string | null;
  origin: string;
  error: string;
  attempts: number;
  failedAt: string;
  preview: string;
  payloadBytes: number;
}

interface Task {
  id?: string | null;
  status: string;
  processed: number;
  failure?: string | null;
}
