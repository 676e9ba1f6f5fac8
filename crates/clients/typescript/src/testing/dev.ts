/** Controls the faults and the clock of a running `laneway dev`. */

import type { Dispatcher } from 'undici';

import { checkInteger, errorOf, textOf } from '../errors.js';
import { Exchange, type Response } from '../exchange.js';
import { Pool } from '../undici.js';

const FAULTS_PATH = '/admin/v1/dev/faults';
const TIMEOUT_MS = 60_000;
const LISTED_MAX = 50;

/** A fault that happened. */
export interface FaultEvent {
  fault: string;
  /** Empty if the request named no queue. */
  queue: string;
  message: string | null;
  detail: string;
}

export interface DevControls {
  /** Moves the broker's clock on, and resolves once what became due has been released. */
  advance(ms: number): Promise<void>;
  /** Replaces the faults, with a list such as `repeat=1,slow`, `all` or `none`. */
  setFaults(faults: string, options?: { seed?: number }): Promise<void>;
  /**
   * Makes one node the leader of all partitions, kills it, and resolves to its URL. It needs `nodes: 3`.
   * That node is never the one at the broker's `url`, and stays down until `heal`.
   */
  killLeader(): Promise<string>;
  /** Like `killLeader`, but it pauses the process, so its connections stay open and silent. */
  freezeLeader(): Promise<string>;
  /** Like `killLeader`, but the node only loses the other nodes. Clients still reach it. */
  cutOffLeader(): Promise<string>;
  /** Brings that node back, and resolves once the cluster has recovered. */
  heal(): Promise<void>;
  /** Rejects if a fault that was asked for never happened. `stop` calls this. */
  checkFaults(): Promise<void>;
  /** The latest 1,000 faults that happened. */
  faults(): Promise<FaultEvent[]>;
  /** The seed and the latest faults, as a failed test prints them. */
  report(): Promise<string>;
}

interface Report {
  faults: string;
  seed: number;
  missed?: string | null;
  total: number;
  events: FaultEvent[];
}

/** `urls` are in the order of the nodes' numbers. */
export function devControls(urls: readonly string[], startsWithFaults: boolean): DevControls {
  let hasHadFaults = startsWithFaults;
  const beginOutage = async (fault: string): Promise<string> => {
    const { node } = (await call(urls, 'POST', '/admin/v1/dev/outage', { fault })) as { node: number };
    return urls[node - 1] as string;
  };
  const list = async (): Promise<Report> => (await call(urls, 'GET', FAULTS_PATH)) as Report;
  return {
    async advance(ms) {
      await call(urls, 'POST', '/admin/v1/dev/advance', { ms: checkInteger('ms', ms, 0, Number.MAX_SAFE_INTEGER) });
    },
    async setFaults(faults, { seed } = {}) {
      await call(urls, 'PUT', FAULTS_PATH, { faults, seed });
      hasHadFaults = true;
    },
    killLeader: () => beginOutage('kill'),
    freezeLeader: () => beginOutage('freeze'),
    cutOffLeader: () => beginOutage('cut-off'),
    async heal() {
      await call(urls, 'POST', '/admin/v1/dev/heal', {});
    },
    async checkFaults() {
      const missed = hasHadFaults && (await list()).missed;
      if (missed) throw new Error(`${missed} To allow this, pass requireFaults: false.`);
    },
    faults: async () => (await list()).events,
    report: () => list().then(describe, (error: unknown) => `cannot list the broker's faults: ${textOf(error)}`),
  };
}

function describe({ faults, seed, total, events }: Report): string {
  const lines = events.slice(-LISTED_MAX).map((event) => {
    const named = (['queue', 'message'] as const).filter((field) => event[field]);
    const subject = named.map((field) => `, ${field} ${JSON.stringify(event[field])}`).join('');
    return `${event.fault}${subject}: ${event.detail}`;
  });
  const settings = `faults: '${faults || 'none'}', seed: ${seed}`;
  return [`${settings}: ${total} happened, and the last ${lines.length} follow`, ...lines].join('\n');
}

/**
 * Uses a connection of its own. undici's `request` would never end under Jest's fake timers.
 * @internal
 */
export function requestOnce(url: string, options: Dispatcher.DispatchOptions, timeoutMs: number): Promise<Response> {
  const exchange = new Exchange(new Pool(url), { ...options, reset: true });
  AbortSignal.timeout(timeoutMs).addEventListener('abort', exchange.abort);
  return exchange.response;
}

async function call(
  [url, ...others]: readonly string[],
  method: 'GET' | 'PUT' | 'POST',
  path: string,
  body?: object,
): Promise<unknown> {
  let status: number, reply: unknown;
  try {
    const response = await requestOnce(url as string, { method, path, body: JSON.stringify(body) }, TIMEOUT_MS);
    [status, reply] = [response.status, JSON.parse(response.text) as unknown];
  } catch (error) {
    // A node may have been killed. An advance that reached it must not be repeated.
    const mayRepeat = method !== 'POST' || (error as NodeJS.ErrnoException).code === 'ECONNREFUSED';
    if (mayRepeat && others.length > 0) return call(others, method, path, body);
    throw error;
  }
  if (status === 200) return reply;
  const { code, error } = reply as { code: string; error: string };
  throw errorOf(code, error, status);
}
