/** The connections to one address. A balancer or a DNS name can lead each new one to another node. */

import type { Socket } from 'node:net';

import type { CaFile } from './ca-file.js';
import { nextTurn, realTimeout } from './clock.js';
import { Exchange, type Response } from './exchange.js';
import { Resolver } from './resolver.js';
import { untraced } from './tracing.js';
import { Pool, buildConnector } from './undici.js';

const RESPONSE_BYTES_MAX = 256 << 20;
/** A balancer may drop an idle connection in silence, whatever its `Keep-Alive` header has promised. */
const IDLE_MS_MAX = 4_000;
const PROBE_INTERVAL_MS = 250;
const PROBE_TIMEOUT_MS = 2_000;
/** These limit the handshakes while requests fail, and while a node only asks to be avoided, as for a low disk. */
const RENEWAL_MS = 500;
const ADVISED_RENEWAL_MS = 10_000;
/** What a proxy without a route responds. */
const MISROUTED_STATUSES = [404, 405, 421];
/** An address at which no broker has responded yet counts as wrong after this time. */
const MISROUTED_MS_MAX = 10_000;

/** An `unhealthy` node responds, but another would serve better. The connection to an `unreachable` one has failed. */
export type Health = 'up' | 'unhealthy' | 'unreachable' | 'silent';

export interface Probe {
  readonly health: Health;
  readonly ms: number;
}

interface Pools {
  readonly requests: Pool;
  readonly probes: Pool;
  readonly ca: Buffer | undefined;
}

export class Endpoint {
  readonly origin: string;
  readonly basePath: string;
  readonly resolver = new Resolver();
  /** Why its latest request could not connect. */
  connectFailure: string | undefined;
  /** Unknown until a broker has responded. */
  isCluster: boolean | undefined;
  /** Counts the requests in flight that the failover does not see. */
  backgroundRequests = 0;
  readonly #ca: CaFile | undefined;
  readonly #connectTimeoutMs: number;
  #pools: Pools;
  /** Replaced pools whose requests have yet to end. */
  readonly #draining = new Set<Pool>();
  readonly #connecting = new Set<Socket>();
  #renewedAt = -Infinity;
  /** Since when only something other than a broker has responded. */
  #misroutedSince: number | undefined;
  #probe: Promise<Probe> | undefined;
  #nextProbeAt = 0;

  constructor({ origin, pathname }: URL, ca: CaFile | undefined, connectTimeoutMs: number) {
    this.origin = origin;
    this.basePath = pathname.replace(/\/+$/, '');
    this.#ca = ca;
    this.#connectTimeoutMs = connectTimeoutMs;
    this.#pools = this.#createPools(ca?.pem);
  }

  get pool(): Pool {
    return this.#pools.requests;
  }

  /** The certificates that `pool` trusts. */
  get trusted(): Buffer | undefined {
    return this.#pools.ca;
  }

  /** Later requests resolve the name and connect again, with the current CA file. Those in flight go on. */
  renew(intervalMs = RENEWAL_MS): void {
    if (this.pool.destroyed || performance.now() - this.#renewedAt < intervalMs) return;
    this.#renewedAt = performance.now();
    for (const pool of [this.#pools.requests, this.#pools.probes]) {
      this.#draining.add(pool);
      pool.close(() => this.#draining.delete(pool));
    }
    this.#pools = this.#createPools(this.#ca?.reload());
  }

  /** Like `renew`, and prefers another address of the name. */
  leave(intervalMs = RENEWAL_MS): void {
    this.resolver.demote();
    this.renew(intervalMs);
  }

  reloadCa(): void {
    if (this.#ca?.reload() !== this.trusted) this.renew(0);
  }

  /** Learns where the address leads. Returns whether the request has not reached a broker, and a retry may. */
  observe({ status, text, cluster, asksToAvoid, closes }: Response, isFinal: boolean): boolean {
    const code = status < 300 ? '' : brokerCode(text);
    if (code !== undefined || cluster !== undefined) {
      this.isCluster = cluster !== undefined;
      this.#misroutedSince = undefined;
      if (code === 'standby' || code === 'superseded' || (status === 507 && this.isCluster)) this.leave();
      // A node that closes its own connections spares those to the better nodes.
      else if (asksToAvoid && closes) this.resolver.demote();
      else if (asksToAvoid) this.leave(ADVISED_RENEWAL_MS);
    } else if (status === 502 || status === 503) {
      this.leave();
    } else if (MISROUTED_STATUSES.includes(status) && !isFinal) {
      this.leave();
      this.#misroutedSince ??= performance.now();
      return this.isCluster !== undefined || performance.now() - this.#misroutedSince < MISROUTED_MS_MAX;
    }
    return false;
  }

  /** Sends one probe. It is abandoned after a timeout. */
  startProbe(pool: Pool): Exchange {
    const exchange = untraced(() => new Exchange(pool, { method: 'GET', path: `${this.basePath}/livez` }));
    const timer = setTimeout(exchange.abandon, PROBE_TIMEOUT_MS).unref();
    void exchange.response.catch(() => this.reloadCa()).then(() => clearTimeout(timer));
    return exchange;
  }

  /** Callers share a probe that is in flight or recent. It never throws. */
  probe(): Promise<Probe> {
    return this.#probe && performance.now() < this.#nextProbeAt ? this.#probe : (this.#probe = this.#sendProbe());
  }

  /** Call it while no request is in flight. undici also connects for aborted ones, which keeps the process alive. */
  dropUnusedConnects(): void {
    if (this.#nextProbeAt < Infinity && this.backgroundRequests === 0) this.#dropConnects();
  }

  async close(): Promise<void> {
    const ended = Promise.all([this.pool, this.#pools.probes, ...this.#draining].map((pool) => pool.destroy()));
    // undici reports the end through `queueMicrotask`, which Jest fakes. Sockets close within two turns.
    await Promise.race([ended, nextTurn().then(() => nextTurn())]);
    this.#dropConnects();
  }

  #dropConnects(): void {
    for (const socket of this.#connecting) socket.destroy(new Error('the connection is no longer needed'));
  }

  async #sendProbe(): Promise<Probe> {
    const startedAt = performance.now();
    this.#nextProbeAt = Infinity;
    const exchange = this.startProbe(this.#pools.probes);
    const health = await exchange.response.then(healthOf, () => (exchange.isAborted ? 'silent' : 'unreachable'));
    this.#nextProbeAt = startedAt + PROBE_INTERVAL_MS;
    return { health, ms: performance.now() - startedAt };
  }

  #createPools(ca: Buffer | undefined): Pools {
    const requests = this.#createPool({ ca, timeout: this.#connectTimeoutMs }, false);
    return { ca, requests, probes: this.#createPool({ ca, timeout: PROBE_TIMEOUT_MS }, true) };
  }

  #createPool(options: buildConnector.BuildOptions, isBackground: boolean): Pool {
    // Its type leaves out the socket that it returns.
    const open = buildConnector({ ...options, lookup: this.resolver.lookup }) as (
      ...args: Parameters<buildConnector.connector>
    ) => Socket;
    const connect: buildConnector.connector = (target, callback) => {
      const socket = open(target, (...outcome) => {
        this.#connecting.delete(socket);
        callback(...outcome);
      });
      this.#connecting.add(socket);
      socket.prependOnceListener('close', () => keepParser(socket));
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

/**
 * Under fake timers, undici 6 cannot clear a real idle timer, and that throws if the socket's parser has been
 * collected. So the parser must live until any such timer has fired.
 */
function keepParser(socket: Socket): void {
  const key = Object.getOwnPropertySymbols(socket).find(({ description }) => description === 'parser');
  const parser: unknown = key && Reflect.get(socket, key);
  if (parser) realTimeout(() => parser, IDLE_MS_MAX).unref();
}

export function healthOf({ status, asksToAvoid }: Response): Health {
  return asksToAvoid || (status >= 502 && status <= 504) || status === 507 ? 'unhealthy' : 'up';
}

export function isFromBroker({ status, text, cluster }: Response): boolean {
  return status < 300 || (cluster ?? brokerCode(text)) !== undefined;
}

export function is404Page(response: Response): boolean {
  return response.status === 404 && !isFromBroker(response);
}

/** Every release gives its errors a code, which is text. */
function brokerCode(text: string): string | undefined {
  try {
    const { error, code } = JSON.parse(text) as { error?: string | { code?: unknown }; code?: unknown };
    const found = typeof error === 'string' ? code : error?.code;
    return typeof found === 'string' ? found : undefined;
  } catch {
    return undefined;
  }
}
