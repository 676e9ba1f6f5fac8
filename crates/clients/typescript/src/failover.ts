/** Chooses the node for each request, and moves requests away from a node that has failed. */

import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';

import { intervals } from './clock.js';
import type { Endpoint, Health, Probe } from './endpoint.js';
import type { Exchange } from './exchange.js';
import type { Attempt } from './lateness.js';
import { LONG_POLL_LATE_MS, OneAddress, hasHeartbeat } from './one-address.js';

const TICK_MS = 50;
/** A response or a probe is late after this time. */
const LATE_MS = 250;
/** A silent node gets this many times as long as another node's probe took. */
const PROBE_TIME_FACTOR = 3;
const RECHECK_FIRST_MS = 1_000;
const RECHECK_MAX_MS = 5_000;
/** A client that has made no request for this long sends no probes. */
const IDLE_MS = 10_000;
const BACKGROUND = { ref: false };

export interface InFlight extends Attempt {
  readonly exchange: Exchange;
  /** The length of a long poll, or 0. */
  readonly waitMs: number;
  /** Whether its caller can safely repeat it at another node. */
  readonly canMove: boolean;
}

class Node {
  readonly endpoint: Endpoint;
  readonly requests = new Set<InFlight>();
  isUp = true;
  /** Whether its latest request or probe got any response. */
  responds = true;
  respondedAt = -Infinity;
  failedAt = -Infinity;
  /** Infinite while a check runs. */
  checkedAt = -Infinity;
  /** When a node that is down is probed next. Infinite while that probe runs. */
  recheckAt = 0;
  recheckMs = RECHECK_FIRST_MS;

  constructor(endpoint: Endpoint) {
    this.endpoint = endpoint;
  }

  /** It never marks the node up, which only `recheck` does. */
  note(health: Health): void {
    const now = performance.now();
    this.responds = health === 'up' || health === 'unhealthy';
    if (this.responds) this.respondedAt = now;
    if (health === 'up') return;
    this.failedAt = now;
    if (!this.isUp) return;
    this.isUp = false;
    this.recheckMs = RECHECK_FIRST_MS;
    this.recheckAt = now + RECHECK_FIRST_MS;
  }

  isSuspect(now: number): boolean {
    // The responses of a node that is down are no reason to leave requests there.
    const quietSince = this.isUp ? Math.max(this.checkedAt, this.respondedAt) : this.checkedAt;
    if (now - quietSince < LATE_MS) return false;
    for (const request of this.requests) {
      // A node that is down gets its probe, so that the polls leave it.
      if (this.isUp && hasHeartbeat(request, now)) continue;
      if (now - Math.max(quietSince, request.startedAt) >= (request.waitMs > 0 ? LONG_POLL_LATE_MS : LATE_MS))
        return true;
    }
    return false;
  }

  async probe(): Promise<Probe> {
    const probe = await this.endpoint.probe();
    // Silence alone marks no node down, because the client may be the one that has stalled.
    if (probe.health !== 'silent' || !this.isUp) this.note(probe.health);
    return probe;
  }

  async recheck(): Promise<void> {
    this.recheckAt = Infinity;
    this.isUp = (await this.probe()).health === 'up';
    this.recheckMs = Math.min(this.recheckMs * 2, RECHECK_MAX_MS);
    this.recheckAt = performance.now() + this.recheckMs;
  }
}

/** A node is named by the index of its URL. One timer watches all requests, and keeps no process alive. */
export class Failover {
  readonly #nodes: Node[];
  readonly #oneAddress: OneAddress | undefined;
  #current: number;
  #usedAt = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(endpoints: readonly Endpoint[]) {
    this.#nodes = endpoints.map((endpoint) => new Node(endpoint));
    this.#current = Math.floor(Math.random() * endpoints.length);
    const { endpoint, requests } = this.#node(0);
    if (endpoints.length === 1) this.#oneAddress = new OneAddress(endpoint, requests);
  }

  isUp(index: number): boolean {
    return this.#node(index).isUp;
  }

  /** Returns `preferred` if it is up, or else the node in use. If all are down, those that respond take turns. */
  pick(preferred: number = this.#current): number {
    const count = this.#nodes.length;
    if (this.isUp(preferred)) return preferred % count;
    let best = this.#node(this.#current);
    for (let step = 1; step < count && !best.isUp; step++) {
      const node = this.#node(this.#current + step);
      if (node.isUp || (node.responds === best.responds ? node.failedAt < best.failedAt : node.responds)) best = node;
    }
    return (this.#current = this.#nodes.indexOf(best));
  }

  /** Goes on to the next node without marking this one down. */
  skip(index: number): void {
    if (index === this.#current) this.#current = (index + 1) % this.#nodes.length;
  }

  note(index: number, health: Health): void {
    this.#node(index).note(health);
  }

  watch(index: number, request: InFlight): void {
    this.#node(index).requests.add(request);
    this.#usedAt = request.startedAt;
    this.#timer ??= intervals.setInterval(() => this.#tick(), TICK_MS).unref();
  }

  onResponse(request: InFlight): void {
    this.#oneAddress?.onResponse(request);
  }

  unwatch(index: number, request: InFlight): void {
    this.#node(index).requests.delete(request);
  }

  /** Stops the timer until the next request. */
  stop(): void {
    intervals.clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #node(index: number): Node {
    return this.#nodes[index % this.#nodes.length] as Node;
  }

  #tick(): void {
    const now = performance.now();
    this.#oneAddress?.tick(now);
    for (const node of this.#nodes) {
      if (node.requests.size > 0) this.#usedAt = now;
      else node.endpoint.dropUnusedConnects();
      if (this.#oneAddress) break;
      if (!node.isUp && now >= node.recheckAt) void node.recheck();
      if (!node.isSuspect(now)) continue;
      node.checkedAt = Infinity;
      void this.#check(node, now).then(() => (node.checkedAt = now));
    }
    if (now - this.#usedAt > IDLE_MS) this.stop();
  }

  /** Leaves the suspect only if another node does better in a probe, so a slow cluster gets no repeated work. */
  async #check(suspect: Node, startedAt: number): Promise<void> {
    let health = 'silent' as Health;
    const isCleared = (): boolean => health === 'up' || (health === 'silent' && suspect.respondedAt > startedAt);
    const probed = suspect.probe().then((probe) => (health = probe.health));
    await Promise.race([probed, sleep(LATE_MS, undefined, BACKGROUND)]);
    if (isCleared()) return;
    // During an election all live nodes may be unhealthy, which is still better than no response.
    const isBetter = (probe: Probe): boolean =>
      probe.health === 'up' || (probe.health === 'unhealthy' && health !== 'unhealthy');
    const others = this.#nodes.filter((node) => node !== suspect);
    const other = await firstProbe(others, isBetter);
    if (!other) return;
    if (health === 'silent') {
      await sleep(Math.max(LATE_MS, PROBE_TIME_FACTOR * other.ms), undefined, BACKGROUND);
      // After a blocked event loop, timers run before the responses that arrived meanwhile are read.
      await nextTurn();
    }
    if (isCleared() || !isBetter(other)) return;
    suspect.note(health);
    for (const { exchange, canMove } of suspect.requests) if (canMove || !exchange.isSent) exchange.abandon();
  }
}

function firstProbe(nodes: readonly Node[], isWanted: (probe: Probe) => boolean): Promise<Probe | undefined> {
  return new Promise((resolve) => {
    const probes = nodes.map(async (node) => {
      const probe = await node.probe();
      if (isWanted(probe)) resolve(probe);
    });
    void Promise.all(probes).then(() => resolve(undefined));
  });
}
