/** The connections to one node, and the probe of its health. */

import type { Socket } from 'node:net';

import { Exchange, type Response } from './exchange.js';
import { Pool, buildConnector } from './undici.js';

const RESPONSE_BYTES_MAX = 256 << 20;
/** A balancer may drop an idle connection in silence, whatever its `Keep-Alive` header has promised. */
const IDLE_MS_MAX = 4_000;
const PROBE_INTERVAL_MS = 250;
const PROBE_TIMEOUT_MS = 2_000;

/** An `unhealthy` node responds, but another would serve better. The connection to an `unreachable` one has failed. */
export type Health = 'up' | 'unhealthy' | 'unreachable' | 'silent';

export interface Probe {
  readonly health: Health;
  readonly ms: number;
}

export class Endpoint {
  readonly origin: string;
  readonly basePath: string;
  readonly pool: Pool;
  /** Why its latest request could not connect. */
  connectFailure: string | undefined;
  readonly #probePool: Pool;
  readonly #connecting = new Set<Socket>();
  #probe: Promise<Probe> | undefined;
  #nextProbeAt = 0;

  constructor({ origin, pathname }: URL, ca: Buffer | undefined, connectTimeoutMs: number) {
    this.origin = origin;
    this.basePath = pathname.replace(/\/+$/, '');
    this.pool = this.#createPool({ ca, timeout: connectTimeoutMs }, false);
    this.#probePool = this.#createPool({ ca, timeout: PROBE_TIMEOUT_MS }, true);
  }

  /** Callers share a probe that is in flight or recent. It never throws. */
  probe(): Promise<Probe> {
    return this.#probe && performance.now() < this.#nextProbeAt ? this.#probe : (this.#probe = this.#sendProbe());
  }

  /** Call it while no request is in flight. undici also connects for aborted ones, which keeps the process alive. */
  dropUnusedConnects(): void {
    if (this.#nextProbeAt < Infinity) this.#dropConnects();
  }

  async close(): Promise<void> {
    await Promise.all([this.pool.destroy(), this.#probePool.destroy()]);
    this.#dropConnects();
  }

  #dropConnects(): void {
    for (const socket of this.#connecting) socket.destroy(new Error('the connection is no longer needed'));
  }

  async #sendProbe(): Promise<Probe> {
    const startedAt = performance.now();
    this.#nextProbeAt = Infinity;
    const exchange = new Exchange(this.#probePool, { method: 'GET', path: `${this.basePath}/livez` });
    const timer = setTimeout(exchange.abandon, PROBE_TIMEOUT_MS).unref();
    const health = await exchange.response.then(healthOf, () => (exchange.isAborted ? 'silent' : 'unreachable'));
    clearTimeout(timer);
    this.#nextProbeAt = startedAt + PROBE_INTERVAL_MS;
    return { health, ms: performance.now() - startedAt };
  }

  #createPool(options: buildConnector.BuildOptions, isBackground: boolean): Pool {
    // Its type leaves out the socket that it returns.
    const open = buildConnector(options) as (...args: Parameters<buildConnector.connector>) => Socket;
    const connect: buildConnector.connector = (target, callback) => {
      const socket = open(target, (...outcome) => {
        this.#connecting.delete(socket);
        callback(...outcome);
      });
      this.#connecting.add(socket);
      // undici calls `ref` for each request.
      if (isBackground) socket.unref().ref = () => socket;
    };
    // undici's own timeouts are off, because one timer covers the whole request. A Pool follows no redirects.
    return new Pool(this.origin, {
      connect,
      headersTimeout: 0,
      bodyTimeout: 0,
      keepAliveTimeout: IDLE_MS_MAX,
      keepAliveMaxTimeout: IDLE_MS_MAX,
      maxResponseSize: RESPONSE_BYTES_MAX,
    });
  }
}

export function healthOf({ status, asksToAvoid }: Response): Health {
  return asksToAvoid || (status >= 502 && status <= 504) || status === 507 ? 'unhealthy' : 'up';
}
