/** The broker's descriptions. Fields beyond those named here are optional, because an older broker lacks them. */

import type * as wire from './wire.js';

type Info<T, Always extends keyof T> = Pick<T, Always> & Partial<Omit<T, Always>>;

export interface LaneQueueInfo extends Info<
  Omit<wire.QueueDetailWithLaneCount, 'options' | 'partitions' | 'totals'>,
  'name' | 'retainedBytes'
> {
  options: Info<
    wire.QueueOptions,
    'retryLimit' | 'dedupWindowSeconds' | 'retentionEnabled' | 'completedRetentionSeconds'
  >;
  /** The lanes. */
  partitions: Info<wire.LaneRow, 'name'>[];
  /** `pending` follows the slowest group. */
  totals: Info<wire.MessageCounts, 'total' | 'pending' | 'processing' | 'completed' | 'deadLetter'>;
}

export interface MessageQueueInfo extends Info<
  Omit<wire.Queue, 'approximate' | 'jobs' | 'redrive'>,
  'name' | 'type' | 'paused' | 'retention'
> {
  /** `deadLetterQueue` is an id. */
  redrive?: Info<wire.RedrivePolicy, 'deadLetterQueue' | 'maxReceiveCount'> | null;
  /** Null while a partition is down. */
  approximate?: Info<
    wire.QueueCounts,
    'visible' | 'inFlight' | 'delayed' | 'deadLettered' | 'oldestVisibleAgeMs'
  > | null;
  /** Null while a partition is down. `throttledBy` names the limits that hold messages back now. */
  jobs?:
    | (Info<Omit<wire.JobCounts, 'throttledBy'>, 'scheduled' | 'expired' | 'priorities'> & { throttledBy: string[] })
    | null;
}

/** Its times are in RFC 3339. */
export type ScheduleInfo = Info<wire.Schedule, 'name' | 'queue'>;

export type TopicInfo = Info<wire.Topic, 'name' | 'type' | 'subscriptions'>;

export type SubscriptionInfo = Info<wire.TopicSubscription, 'id'>;
