/** Keeps the clients of an application under test away from its real broker. */

import { Endpoint } from '../endpoint.js';
import { checkOptions, invalid } from '../errors.js';
import { parseUrl } from '../transport.js';
import { StandIn } from './stand-in.js';
import type { SentMessage } from './store.js';
import { testMode } from './switches.js';

const CONNECT_TIMEOUT_MS = 10_000;

export interface TestMode {
  /** What was sent so far, in order. */
  readonly sent: readonly SentMessage[];
  /** Ends the mode. */
  readonly stop: () => void;
}

export interface InlineOptions {
  /** Whether the test's send throws the error of a job that has failed for the last time. The default is true. */
  throwErrors?: boolean;
}

/**
 * Until `stop`, no client of this process reaches a broker. A job or workflow runs before its send returns,
 * with its attempts and without delays. A job that sleeps waits until the test wakes it. A plain message
 * goes to its queue's `batchHandler` as a batch of one. Other messages and the jobs of other services are only listed.
 *
 * The jobs that a job sends run after it. If one fails for the last time, the test's send throws its error,
 * unless you pass `{ throwErrors: false }`.
 *
 * Other requests, such as `kv.get`, fail with the code `test_mode` unless the clients are redirected to a
 * test broker.
 */
export function inline(options: InlineOptions = {}): TestMode {
  checkOptions('inline', options, ['throwErrors']);
  return start(new StandIn({ runsJobs: true, throwsErrors: options.throwErrors ?? true }));
}

/** Like `inline`, but it runs nothing. */
export function record(): TestMode {
  return start(new StandIn({ runsJobs: false, throwsErrors: false }));
}

/** Sends the requests of every client of this process to this broker, without their tokens. Returns what ends that. */
export function redirect(url: string): () => Promise<void> {
  if (testMode.redirect) throw invalid('the clients are redirected already; stop that first');
  const target = (testMode.redirect = new Endpoint(parseUrl(url, false), undefined, CONNECT_TIMEOUT_MS));
  return () => {
    if (testMode.redirect === target) testMode.redirect = undefined;
    return target.close();
  };
}

function start(standIn: StandIn): TestMode {
  if (testMode.standIn) throw invalid('a test mode is on already; stop that first, and run such tests one at a time');
  testMode.standIn = standIn;
  const stop = (): void => {
    if (testMode.standIn === standIn) testMode.standIn = undefined;
  };
  return { sent: standIn.store.sent, stop };
}
