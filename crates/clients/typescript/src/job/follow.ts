/** Reads a job's server-sent events, through failovers. */

import type { Readable } from 'node:stream';

import { hasFakeTimers, sleep } from '../clock.js';
import { LanewayError, UnavailableError, checkOptions, invalid, textOf } from '../errors.js';
import { fromJson } from '../from-json.js';
import { testMode } from '../testing/switches.js';
import { type Transport, backoffMs, parseResponse } from '../transport.js';
import type * as wire from '../wire.js';

/** The broker sends a comment every five seconds. */
const SILENCE_MS_MAX = 15_000;
const KINDS = ['start', 'output', 'progress', 'log', 'wait', 'resume', 'end'];

/** What `follow` yields. `R` is the type of the job's result, and times are in RFC 3339. */
export type JobEvent<R = unknown> = { readonly id: string } & (
  | /** Discard the earlier output. That of stored memos comes again, as `repeated`. */
    {
      readonly kind: 'start';
      readonly attempt: number;
      readonly at: string;
    } /** The job sleeps, until `at` at the latest. After a plain `Sleep` it has no `waits`. */
  | {
      readonly kind: 'wait';
      readonly waits?: readonly wire.OpenWait[];
      readonly at: string;
    } /** A run continues the attempt, as after a wait. Keep the output. */
  | { readonly kind: 'resume'; readonly attempt: number; readonly at: string }
  | { readonly kind: 'output'; readonly value: unknown; readonly repeated?: boolean }
  | { readonly kind: 'progress'; readonly value: unknown }
  | { readonly kind: 'log'; readonly text: string; readonly attempt: number; readonly at: string }
  | {
      readonly kind: 'end';
      readonly state: wire.JobState;
      readonly result?: R;
      readonly error?: string;
      readonly reason?: NonNullable<wire.Job['reason']>;
    }
);

export interface FollowOptions {
  /** The `id` of the last event that the reader has, such as a browser's header `Last-Event-ID`. */
  after?: string | null | undefined;
  /** Ends the iteration without an error, also while it waits for an event. */
  signal?: AbortSignal | undefined;
}

/** @internal */
export async function* follow(transport: Transport, id: string, options: FollowOptions): AsyncGenerator<JobEvent> {
  checkOptions('follow', options, ['after', 'signal']);
  const { signal } = options;
  let { after } = options;
  if (after && !(typeof after === 'string' && /^[!-~]+$/.test(after)))
    throw invalid('after must be the id of an event');
  for await (const text of (await testMode.standIn?.events(id, after)) ?? texts(transport, id, () => after, signal)) {
    if (signal?.aborted) return;
    const event = fromJson(text) as JobEvent;
    after = event.id;
    if (KINDS.includes(event.kind)) yield event;
    if (event.kind === 'end') return;
  }
}

/** The JSON text of each event. It connects again until no node has responded for the delivery timeout. */
async function* texts(
  transport: Transport,
  id: string,
  after: () => FollowOptions['after'],
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  for (let failures = 0; !signal?.aborted; await sleep(backoffMs(failures++))) {
    const retry = { repeatable: true, isRead: true };
    const stream = await transport.retry(retry, (node) => connect(transport, node, id, after(), signal));
    if (!stream) return;
    const decoder = new TextDecoder();
    let unfinished = '';
    try {
      for await (const chunk of stream.body) {
        const lines = (unfinished + decoder.decode(chunk as Buffer, { stream: true })).split('\n');
        unfinished = lines.pop() ?? '';
        for (const line of lines.filter((each) => each.startsWith('data:'))) {
          failures = 0;
          yield line.slice('data:'.length);
        }
      }
    } catch {
      // The next connection says whether this lasts.
    }
    if (!signal?.aborted) stream.leave();
  }
}

/** Returns nothing if there is no more to read. */
async function connect(
  transport: Transport,
  node: number,
  id: string,
  after: FollowOptions['after'],
  signal: AbortSignal | undefined,
): Promise<{ body: Readable; leave: () => void } | undefined> {
  const { endpoint, headers, timeoutMs, leave } = transport.direct(node);
  endpoint.backgroundRequests++;
  try {
    const response = await endpoint.pool.request({
      method: 'GET',
      path: `${endpoint.basePath}/v1/jobs/${encodeURIComponent(id)}/events`,
      headers: { ...headers, accept: 'text/event-stream', ...(after && { 'last-event-id': after }) },
      headersTimeout: timeoutMs,
      bodyTimeout: SILENCE_MS_MAX,
      reset: hasFakeTimers(),
      signal,
    });
    const { statusCode, body } = response;
    if (statusCode === 200 && String(response.headers['content-type']).startsWith('text/event-stream'))
      return { body, leave };
    if (parseResponse(statusCode, await body.text()) === undefined) return undefined;
    throw new Error('the response is no stream of events');
  } catch (cause) {
    if (signal?.aborted) return undefined;
    if (cause instanceof LanewayError && !cause.retryable) throw cause;
    leave();
    if (cause instanceof LanewayError) throw cause;
    throw new UnavailableError(`no events from ${endpoint.origin}: ${textOf(cause)}`, { code: 'connection', cause });
  } finally {
    endpoint.backgroundRequests--;
  }
}
