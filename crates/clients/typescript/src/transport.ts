/** HTTP requests to the nodes of one cluster, with failover. */

import { CaFile } from './ca-file.js';
import { hasFakeTimers, sleep } from './clock.js';
import type { Codec } from './codec.js';
import { Endpoint, healthOf, is404Page, isFromBroker } from './endpoint.js';
import {
  LanewayError,
  NotFoundError,
  OutcomeUnknownError,
  UnavailableError,
  errorOf,
  invalid,
  textOf,
} from './errors.js';
import { Exchange, type Response } from './exchange.js';
import { Failover } from './failover.js';
import { fromJson } from './from-json.js';
import { Semaphore } from './semaphore.js';
import { testMode } from './testing/switches.js';
import { untraced } from './tracing.js';
import type { Routes } from './wire.js';

const BACKOFF_FIRST_MS = 25;
const BACKOFF_MAX_MS = 2_000;
/** How long a call tries the other nodes while the leaders of a full one move. */
const STORAGE_FULL_MS = 2_000;
/** Each needs a connection. Sends, transactions and workers do not use `call`, so they never wait for these. */
const CALLS_MAX = 128;
/** These failures precede the request, so it was not applied. */
const CONNECT_FAILURE = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
/** A client works without these, so a proxy may hide them. */
const OPTIONAL_ROUTES = new Set<keyof Routes>(['GET /health', 'GET /v1/routing']);
/** An idle worker repeats these for ever, so HTTP instrumentation makes no spans of them. */
const UNTRACED_ROUTE = /\/(receive|pop|routing|watch)\b/;
const NO_BROKER_REMEDY = 'start a broker with `laneway dev`, or set LANEWAY_URL to the address of one';
const TLS_FAILURE = /CERT|^UNABLE_TO_|^ERR_SSL_WRONG_VERSION/;

export interface TransportOptions {
  urls: readonly string[];
  token: string | undefined;
  caFile: string | undefined;
  timeoutMs: number;
  deliveryTimeoutMs: number;
  /** @internal */
  codec: Codec;
  /** @internal */
  warn: (text: string) => void;
}

type Part<R extends keyof Routes, K extends string> = Routes[R] extends Record<K, infer T> ? T : never;

export interface Request<R extends keyof Routes> {
  /** The value of the route's path parameter, or a list if it has several. */
  parameter?: string | string[];
  query?: Part<R, 'query'>;
  /** A string is JSON text already. */
  body?: Part<R, 'body'> | string;
  headers?: Record<string, string>;
  /** The index of a URL. By default, the node in use. */
  node?: number;
  /** The length of a long poll, which adds to the timeout. */
  waitMs?: number;
  /** By default, the client's. */
  timeoutMs?: number;
  signal?: AbortSignal;
  /** Whether the response may be plain text. */
  allowsText?: boolean;
  /** Whether a node's health with the status 503 is a response too. */
  allowsUnready?: boolean;
  /** Whether `call` starts it at once, however many calls are in flight. */
  isUnlimited?: boolean;
  /** Once sent, it waits for its timeout even if its node is left, because it is not safe to repeat. */
  isPinned?: boolean;
  /**
   * Neither its wait nor its outcome says anything about its node's health.
   * @internal
   */
  isBackground?: boolean;
}

export interface Retry {
  deadline?: number;
  /** The node for the first attempt, if it is up. */
  node?: number;
  /** Whether the caller can repeat the call after an unknown outcome. */
  repeatable: boolean;
  /** Gives up at an unknown outcome, because the broker would not recognize a second attempt. */
  atMostOnce?: boolean;
  /** The call changes nothing, so its outcome is never unknown. */
  isRead?: boolean;
}

export class Transport {
  readonly deliveryTimeoutMs: number;
  /** @internal */
  readonly codec: Codec;
  readonly warn: (text: string) => void;
  /**
   * The texts that `warnOnce` has logged.
   * @internal
   */
  readonly warned = new Set<string>();
  readonly #timeoutMs: number;
  readonly #attemptMs: number;
  readonly #nodes: Endpoint[];
  readonly #failover: Failover;
  readonly #headers: Record<string, string> = {
    'content-type': 'application/json',
    // The broker creates no lane queue that has the name of a message queue.
    'laneway-check-kind': '1',
    // A node without a quorum responds at once.
    'x-laneway-fail-fast': '1',
  };
  readonly #calls = new Semaphore(CALLS_MAX);
  #hasWarned = false;
  #closed = false;

  /** @internal */
  constructor({ urls, token, caFile, timeoutMs, deliveryTimeoutMs, codec, warn }: TransportOptions) {
    if (urls.length === 0) throw invalid('urls is empty');
    if (token) {
      if (!/^[!-~]+$/.test(token)) throw invalid('the token must consist of visible ASCII characters');
      this.#headers.authorization = `Bearer ${token}`;
    }
    const ca = caFile ? new CaFile(caFile) : undefined;
    this.#attemptMs = urls.length > 1 ? Math.min(timeoutMs, Math.ceil(deliveryTimeoutMs / 3)) : timeoutMs;
    this.#nodes = urls.map((text) => new Endpoint(parseUrl(text, ca !== undefined), ca, this.#attemptMs));
    this.#failover = new Failover(this.#nodes);
    this.#timeoutMs = timeoutMs;
    this.deliveryTimeoutMs = deliveryTimeoutMs;
    this.codec = codec;
    this.warn = warn;
  }

  get nodeCount(): number {
    return this.#nodes.length;
  }

  /** False in a test mode that has none, where there is nothing to create. */
  get hasBroker(): boolean {
    return !testMode.standIn || testMode.redirect !== undefined;
  }

  /** Whether a retry may reach another node. */
  get canFailOver(): boolean {
    return this.#nodes.length > 1 || this.#nodes[0]?.isCluster === true;
  }

  /** Names each address and the remedy, if the latest request to every node could not connect. */
  get outage(): string | undefined {
    const failures = this.#nodes.map((node) => node.connectFailure);
    return failures.every(Boolean) ? [...failures, NO_BROKER_REMEDY].join('; ') : undefined;
  }

  /** The error of a call whose time ran out before its first attempt. */
  timedOut(text: string): UnavailableError {
    return new UnavailableError(this.outage ? `${text}; ${this.outage}` : text, { code: 'delivery_timeout' });
  }

  /** Whether both reach the same nodes with the same token. */
  equals(other: Transport): boolean {
    const urls = (nodes: Endpoint[]): string =>
      nodes
        .map(({ origin, basePath }) => origin + basePath)
        .sort()
        .join();
    return urls(this.#nodes) === urls(other.#nodes) && this.#headers.authorization === other.#headers.authorization;
  }

  /** Returns `preferred` if it is up, or else the node in use. */
  pick(preferred?: number): number {
    return this.#failover.pick(preferred);
  }

  isUp(node: number): boolean {
    return this.#failover.isUp(node);
  }

  /** Whether `node` is down and another is up, so that a retry needs no backoff. */
  hasLeft(node: number): boolean {
    return !this.isUp(node) && this.isUp(this.pick());
  }

  /** Makes one attempt. It throws only `LanewayError`. */
  async request<R extends keyof Routes>(route: R, request: Request<R>): Promise<Routes[R]['response']> {
    return (await this.exchange(route, request)).body;
  }

  /** A `request` within `retry`. It gives up on a hung node while there is still time to try another. */
  async attempt<R extends keyof Routes>(route: R, request: Request<R>): Promise<Routes[R]['response']> {
    return (await this.exchange(route, request, this.#attemptMs)).body;
  }

  /** Like `request`, and also returns the text of the response. */
  async exchange<R extends keyof Routes>(
    route: R,
    request: Request<R>,
    defaultTimeoutMs: number = this.#timeoutMs,
  ): Promise<{ body: Routes[R]['response']; text: string }> {
    this.ensureOpen();
    const local = testMode.standIn?.respond(route, request);
    if (local !== undefined) return { body: fromJson(local) as Routes[R]['response'], text: local };
    const node = request.node ?? this.pick();
    const limitMs = (request.timeoutMs ?? defaultTimeoutMs) + (request.waitMs ?? 0);
    try {
      let response = await this.#fetch(node, route, request, limitMs);
      let isFinal = OPTIONAL_ROUTES.has(route) || request.isBackground === true;
      if (!isFinal && is404Page(response) && (await this.#proxyReplaces404(node, request.signal))) {
        // The first page may have come from a reload that has just ended.
        response = await this.#fetch(node, route, request, limitMs);
        isFinal = response.status === 404;
      }
      const { status, text, isText } = response;
      const endpoint = this.#nodes[node] as Endpoint;
      if (!testMode.redirect && !request.isBackground && endpoint.observe(response, isFinal))
        throw new UnavailableError(`the response of ${endpoint.origin} with status ${status} is not a broker's`, {
          code: 'misrouted',
          status,
        });
      const isUnready = request.allowsUnready && status === 503;
      const body =
        request.allowsText && isText && status === 200 ? text : parseResponse(isUnready ? 200 : status, text);
      return { body: body as Routes[R]['response'], text };
    } catch (error) {
      // An overload or an internal error may be this node's alone.
      if (error instanceof UnavailableError && error.status !== undefined && !request.isBackground)
        this.#failover.skip(node);
      const queue = route.includes('/queues/')
        ? [request.parameter].flat()[route.includes('{group}') ? 1 : 0]
        : (request.query as { queue?: string } | undefined)?.queue;
      if (error instanceof NotFoundError && queue)
        throw errorOf(error.code, `queue ${JSON.stringify(queue)}: ${error.message}`, error.status);
      throw error;
    }
  }

  /** Repeats `attempt` over the nodes until it succeeds, fails for good or reaches the deadline. */
  async retry<T>(retry: Retry, attempt: (node: number, outcomeUnknown: boolean) => Promise<T>): Promise<T> {
    const deadline = retry.deadline ?? performance.now() + this.deliveryTimeoutMs;
    let outcomeUnknown = false;
    let untrusted = 0;
    let backoffs = 0;
    let fullUntil: number | undefined;
    for (let node = this.pick(retry.node); ; node = this.pick()) {
      try {
        return await attempt(node, outcomeUnknown);
      } catch (error) {
        if (!(error instanceof LanewayError) || error instanceof OutcomeUnknownError) throw error;
        outcomeUnknown ||= !retry.isRead && error instanceof UnavailableError && error.maybeApplied;
        if (error.code === 'certificate') untrusted++;
        if (!this.#hasWarned && this.outage) {
          this.#hasWarned = true;
          this.warn(this.outage);
        }
        const now = performance.now();
        const isFull = error.code === 'storage_full' && this.canFailOver;
        // The error of one item comes in a successful response.
        if (isFull && error.status === undefined) this.#failover.note(node, 'unhealthy');
        const leftMs = isFull ? (fullUntil ??= now + STORAGE_FULL_MS) - now : Infinity;
        const delayMs =
          this.hasLeft(node) || (error.code === 'node_down' && this.nodeCount === 1)
            ? 0
            : Math.min(backoffMs(backoffs++), leftMs);
        const transient = isFull ? leftMs > 0 : error instanceof UnavailableError && untrusted < this.#nodes.length;
        // A read that the client itself has cut short is owed a whole attempt.
        const isLate = now + delayMs >= deadline && !(retry.isRead && error.code === 'node_down' && delayMs === 0);
        if (!transient || (outcomeUnknown && retry.atMostOnce) || isLate) {
          throw outcomeUnknown ? new OutcomeUnknownError(error, retry.repeatable) : error;
        }
        if (delayMs > 0) await sleep(delayMs);
      }
    }
  }

  /** Retries a read that may wait. A retry does not, so it succeeds also behind a proxy that ends every long request. */
  longPoll<T>(deadline: number, wait: number, attempt: (node: number, wait: number) => Promise<T>): Promise<T> {
    let attempts = 0;
    return this.retry({ deadline, repeatable: true, isRead: true }, (node) =>
      attempt(node, attempts++ === 0 ? wait : 0),
    );
  }

  /** An `attempt` that first waits for one of the `connections`, up to the deadline. */
  async attemptWith<R extends keyof Routes>(
    connections: Semaphore,
    deadline: number,
    route: R,
    request: Request<R>,
  ): Promise<Routes[R]['response']> {
    if (!(await connections.acquire(deadline - performance.now())))
      throw this.timedOut("the delivery timeout passed behind the client's other calls");
    try {
      return await this.attempt(route, request);
    } finally {
      connections.release();
    }
  }

  /** Retries a request. If it is not `repeatable`, it does so only while nothing can have been applied. */
  call<R extends keyof Routes>(route: R, request: Request<R>, repeatable = true): Promise<Routes[R]['response']> {
    const deadline = performance.now() + this.deliveryTimeoutMs;
    const retry = { deadline, repeatable, atMostOnce: !repeatable, isRead: route.startsWith('GET ') };
    const sent = repeatable ? request : { ...request, isPinned: true };
    // The node is picked after the wait for a connection, during which one may fail.
    return this.retry(retry, () =>
      request.isUnlimited ? this.attempt(route, sent) : this.attemptWith(this.#calls, deadline, route, sent),
    );
  }

  /**
   * What a request needs whose response is a stream. After `leave`, requests prefer another node.
   * @internal
   */
  direct(node: number): { endpoint: Endpoint; headers: Record<string, string>; timeoutMs: number; leave: () => void } {
    this.ensureOpen();
    const [endpoint, headers] = [testMode.redirect ?? (this.#nodes[node] as Endpoint), { ...this.#headers }];
    if (testMode.redirect) delete headers.authorization;
    const leave = (): void => (this.#failover.skip(node), endpoint.leave());
    return { endpoint, headers, timeoutMs: this.#attemptMs, leave };
  }

  /** @internal */
  warnOnce(text: string): void {
    if (!this.warned.has(text)) this.warn(text);
    this.warned.add(text);
  }

  ensureOpen(): void {
    if (this.#closed) throw closedError();
  }

  /** Ends all connections, including those with a request in flight. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#failover.stop();
    await Promise.all(this.#nodes.map((node) => node.close()));
  }

  /** Whether the address leads to a broker now, and a 404 of that broker does not arrive as it was sent. */
  async #proxyReplaces404(node: number, signal: AbortSignal | undefined): Promise<boolean> {
    const check = (route: string, test: (response: Response) => boolean): Promise<boolean> =>
      this.#fetch(node, route as keyof Routes, { signal }, this.#attemptMs).then(test, () => false);
    return (await check('GET /v1/routing', isFromBroker)) && check('GET /v1/routing/none', is404Page);
  }

  async #fetch<R extends keyof Routes>(
    index: number,
    route: R,
    request: Request<R>,
    limitMs: number,
  ): Promise<Response> {
    const node = this.#nodes[index] as Endpoint;
    const { method, parts, isUntraced } = parseRoute(route);
    const target = testMode.redirect ?? node;
    // undici waits for the global `setImmediate` before it reuses a connection.
    const reset = hasFakeTimers() || undefined;
    if (reset) target.renew(-Infinity);
    const { origin, basePath, pool } = target;
    const { trusted } = node;
    // A spread would make a new shape for each request.
    const headers = Object.assign({}, this.#headers, request.headers);
    if (testMode.redirect) delete headers.authorization;
    if (request.waitMs && !request.isBackground) headers['x-laneway-heartbeat'] = '1';
    const options = {
      method,
      path: basePath + pathOf(parts, request.parameter) + (request.query ? queryString(request.query) : ''),
      headers,
      reset,
      body: typeof request.body === 'string' ? request.body : JSON.stringify(request.body),
    };
    const start = (): Exchange => new Exchange(pool, options);
    const exchange = isUntraced ? untraced(start) : start();
    // A test that is redirected must not probe the real nodes.
    const failover = testMode.redirect || request.isBackground ? undefined : this.#failover;
    const inFlight = {
      exchange,
      startedAt: performance.now(),
      request: options,
      waitMs: request.waitMs ?? 0,
      canMove: !request.isPinned,
    };
    failover?.watch(index, inFlight);
    const timer = setTimeout(exchange.timeOut, limitMs);
    const abort = request.isBackground ? exchange.abandon : exchange.abort;
    request.signal?.addEventListener('abort', abort);
    if (request.isBackground) node.backgroundRequests++;
    try {
      const response = await exchange.response;
      failover?.note(index, healthOf(response));
      failover?.onResponse(inFlight);
      node.connectFailure = undefined;
      this.#hasWarned = false;
      return response;
    } catch (cause) {
      if (request.isBackground) throw new UnavailableError(textOf(cause), { code: 'connection', cause });
      const system = (cause as NodeJS.ErrnoException).code ?? '';
      const [code, what] = classify(cause as SystemError, exchange);
      if (code === 'certificate') {
        node.reloadCa();
        if (node.trusted !== trusted)
          throw new UnavailableError(`${origin}: the CA file has changed`, { code: 'connect', cause });
      }
      // The idle connections may lead to the same node.
      if (code === 'timeout' && !request.signal?.aborted) node.leave();
      if (!exchange.isAbandoned && !request.signal?.aborted)
        failover?.note(index, code === 'timeout' ? 'silent' : 'unreachable');
      const detail = code === 'timeout' ? `waited ${limitMs} ms` : textOf(cause).trim() || system;
      const maybeApplied = method !== 'GET' && exchange.isSent;
      const text = `${what} ${origin}: ${detail}`;
      node.connectFailure = code === 'connect' ? text : undefined;
      throw new UnavailableError(this.outage ?? text, { code, maybeApplied, cause });
    } finally {
      failover?.unwatch(index, inFlight);
      clearTimeout(timer);
      request.signal?.removeEventListener('abort', abort);
      if (request.isBackground) node.backgroundRequests--;
    }
  }
}

/** Exponential backoff with jitter. */
export function backoffMs(failures: number): number {
  return Math.min(BACKOFF_FIRST_MS * 2 ** failures, BACKOFF_MAX_MS) * (0.5 + Math.random() / 2);
}

export function closedError(): LanewayError {
  return new LanewayError('the client is closed', { code: 'closed' });
}

/** It has `errors` if a host name has several addresses. */
type SystemError = NodeJS.ErrnoException & { errors?: SystemError[] };

function isConnectFailure({ code = '', syscall, errors }: SystemError): boolean {
  return CONNECT_FAILURE.test(code) || syscall === 'connect' || (errors?.every(isConnectFailure) ?? false);
}

function classify(cause: SystemError, { isAborted, isAbandoned }: Exchange): [code: string, what: string] {
  if (isAbandoned) return ['node_down', 'stopped waiting for'];
  // This comes first, because a request whose time is up may never have had a connection.
  if (isConnectFailure(cause)) return ['connect', 'cannot connect to'];
  if (isAborted) return ['timeout', 'no response from'];
  if (TLS_FAILURE.test(cause.code ?? '')) return ['certificate', 'no trusted TLS connection to'];
  return ['connection', 'lost the connection to'];
}

interface ParsedRoute {
  readonly method: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  /** The text around its path's parameters. */
  readonly parts: readonly string[];
  readonly isUntraced: boolean;
}

const parsedRoutes = new Map<string, ParsedRoute>();

function parseRoute(route: string): ParsedRoute {
  let parsed = parsedRoutes.get(route);
  if (!parsed) {
    const [method, template] = route.split(' ') as [ParsedRoute['method'], string];
    parsed = { method, parts: template.split(/{\w+}/), isUntraced: UNTRACED_ROUTE.test(route) };
    parsedRoutes.set(route, parsed);
  }
  return parsed;
}

function pathOf(parts: readonly string[], parameter: string | string[] | undefined): string {
  const values = Array.isArray(parameter) ? parameter : [parameter];
  return parts.reduce((path, part, index) => path + encodeURIComponent(values[index - 1] ?? '') + part);
}

function queryString(query: object): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  if (given.length === 0) return '';
  return `?${given.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join('&')}`;
}

/** @internal */
export function parseResponse(status: number, text: string): unknown {
  if (status === 204) return undefined;
  let body: unknown;
  try {
    body = fromJson(text);
  } catch {
    // A proxy can respond with a page of its own.
  }
  if (status < 300) {
    if (typeof body === 'object' && body !== null) return body;
    throw new UnavailableError('the response is not JSON', { code: 'bad_response', status, maybeApplied: true });
  }
  if (status < 400) {
    throw new LanewayError(`the server sent a redirect (${status}), which is not followed: fix the URL`, {
      code: 'redirect',
      status,
    });
  }
  // Queen's routes send {error, code} and perhaps a detail, and /v1 sends {error: {message, code}}.
  const {
    error,
    code,
    detail: prose,
  } = (body ?? {}) as {
    error?: string | { message?: string; code?: string } | null;
    code?: string;
    detail?: string;
  };
  const detail = typeof error === 'object' ? error : { message: prose ?? error, code };
  throw errorOf(detail?.code ?? `http_${status}`, detail?.message ?? `HTTP status ${status}`, status);
}

/**
 * With a CA file only HTTPS is allowed, so that a forgotten scheme cannot expose a token.
 * @internal
 */
export function parseUrl(text: string, hasCa: boolean): URL {
  const full = text.includes('://') ? text : `${hasCa ? 'https' : 'http'}://${text}`;
  const url = URL.canParse(full) ? new URL(full) : undefined;
  // The text is not quoted, because it may hold a secret.
  if (!url || !['http:', 'https:'].includes(url.protocol) || url.username || url.password || url.search || url.hash) {
    throw invalid('a URL must be host:port, or an http:// or https:// URL without credentials or a query');
  }
  if (hasCa && url.protocol !== 'https:') throw invalid(`a CA file needs an https:// URL, not ${url.origin}`);
  return url;
}
