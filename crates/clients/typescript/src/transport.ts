/** HTTP requests to the nodes of one cluster, with failover. */

import { X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Pool } from 'undici';

import type { Codec } from './codec.js';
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
import { Semaphore } from './semaphore.js';
import { testMode } from './testing/switches.js';
import type { Routes } from './wire.js';

const AVOID_FAILED_MS = 5_000;
/** Longer, because each try of a hung node costs a whole timeout. */
const AVOID_HUNG_MS = 30_000;
const BACKOFF_FIRST_MS = 25;
const BACKOFF_MAX_MS = 2_000;
const RESPONSE_BYTES_MAX = 256 << 20;
/** Each needs a connection. Sends, transactions and workers do not use `call`, so they never wait for these. */
const CALLS_MAX = 128;
/** These failures precede the request, so it was not applied. */
const CONNECT_FAILURE = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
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
}

export interface Retry {
  deadline?: number;
  /** The node to prefer while it is healthy. */
  node?: number;
  /** Whether the caller can repeat the call after an unknown outcome. */
  repeatable: boolean;
  /** Gives up at an unknown outcome, because the broker would not recognize a second attempt. */
  atMostOnce?: boolean;
  /** The call changes nothing, so its outcome is never unknown. */
  isRead?: boolean;
}

interface Node {
  readonly origin: string;
  readonly basePath: string;
  readonly pool: Pool;
  avoidUntil: number;
  /** Why its latest request could not connect. */
  connectFailure?: string | undefined;
}

export class Transport {
  readonly deliveryTimeoutMs: number;
  /** @internal */
  readonly codec: Codec;
  readonly #timeoutMs: number;
  readonly #attemptMs: number;
  readonly #nodes: Node[];
  /** With the second, the broker creates no lane queue that has the name of a message queue. */
  readonly #headers: Record<string, string> = { 'content-type': 'application/json', 'laneway-check-kind': '1' };
  readonly #calls = new Semaphore(CALLS_MAX);
  readonly #warn: (text: string) => void;
  #hasWarned = false;
  #current: number;
  #closed = false;

  /** @internal */
  constructor({ urls, token, caFile, timeoutMs, deliveryTimeoutMs, codec, warn }: TransportOptions) {
    if (urls.length === 0) throw invalid('urls is empty');
    if (token) {
      if (!/^[!-~]+$/.test(token)) throw invalid('the token must consist of visible ASCII characters');
      this.#headers.authorization = `Bearer ${token}`;
    }
    const ca = caFile ? readCertificates(caFile) : undefined;
    this.#attemptMs = urls.length > 1 ? Math.min(timeoutMs, Math.ceil(deliveryTimeoutMs / 3)) : timeoutMs;
    this.#nodes = urls.map((text) => {
      const { origin, pathname } = parseUrl(text, ca !== undefined);
      // undici's own timeouts are off, because one timer covers the whole request. A Pool follows no redirects.
      const pool = new Pool(origin, {
        connect: { ca, timeout: this.#attemptMs },
        headersTimeout: 0,
        bodyTimeout: 0,
        maxResponseSize: RESPONSE_BYTES_MAX,
      });
      return { origin, basePath: pathname.replace(/\/+$/, ''), pool, avoidUntil: 0 };
    });
    this.#current = Math.floor(Math.random() * urls.length);
    this.#timeoutMs = timeoutMs;
    this.deliveryTimeoutMs = deliveryTimeoutMs;
    this.codec = codec;
    this.#warn = warn;
  }

  get nodeCount(): number {
    return this.#nodes.length;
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
    const urls = (nodes: Node[]): string =>
      nodes
        .map(({ origin, basePath }) => origin + basePath)
        .sort()
        .join();
    return urls(this.#nodes) === urls(other.#nodes) && this.#headers.authorization === other.#headers.authorization;
  }

  /** Returns `preferred` or the next healthy node. If all have failed lately, it is the one that is due first. */
  pick(preferred: number = this.#current): number {
    const now = performance.now();
    let best = preferred;
    for (let step = 0; step < this.#nodes.length; step++) {
      const index = (preferred + step) % this.#nodes.length;
      if (this.#node(index).avoidUntil <= now) return index;
      if (this.#node(index).avoidUntil < this.#node(best).avoidUntil) best = index;
    }
    return best % this.#nodes.length;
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
    const local = testMode.standIn?.respond(route, request, this.codec);
    if (local !== undefined) return { body: this.codec.decode(local) as Routes[R]['response'], text: local };
    const node = this.#node(request.node ?? this.pick());
    const limitMs = (request.timeoutMs ?? defaultTimeoutMs) + (request.waitMs ?? 0);
    try {
      const { status, text, isText } = await this.#fetch(node, route, request, limitMs);
      const isUnready = request.allowsUnready && status === 503;
      const body =
        request.allowsText && isText && status === 200
          ? text
          : parseResponse(isUnready ? 200 : status, text, this.codec);
      return { body: body as Routes[R]['response'], text };
    } catch (error) {
      if (error instanceof UnavailableError && !request.signal?.aborted) {
        const isHung =
          error.code === 'timeout' || (error.cause as SystemError | undefined)?.code === 'UND_ERR_CONNECT_TIMEOUT';
        const avoidMs = isHung ? AVOID_HUNG_MS : AVOID_FAILED_MS;
        node.avoidUntil = performance.now() + avoidMs;
      }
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
    for (let failures = 0; ; failures++) {
      try {
        return await attempt(this.pick(retry.node), outcomeUnknown);
      } catch (error) {
        if (!(error instanceof LanewayError) || error instanceof OutcomeUnknownError) throw error;
        outcomeUnknown ||= !retry.isRead && error instanceof UnavailableError && error.maybeApplied;
        if (error.code === 'certificate') untrusted++;
        if (!this.#hasWarned && this.outage) {
          this.#hasWarned = true;
          this.#warn(this.outage);
        }
        const delayMs = backoffMs(failures);
        const transient = error instanceof UnavailableError && untrusted < this.#nodes.length;
        if (!transient || (outcomeUnknown && retry.atMostOnce) || performance.now() + delayMs >= deadline) {
          throw outcomeUnknown ? new OutcomeUnknownError(error, retry.repeatable) : error;
        }
        await sleep(delayMs);
      }
    }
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
    // The node is picked after the wait for a connection, during which one may fail.
    return this.retry(retry, () =>
      request.isUnlimited ? this.attempt(route, request) : this.attemptWith(this.#calls, deadline, route, request),
    );
  }

  ensureOpen(): void {
    if (this.#closed) throw closedError();
  }

  /** Ends all connections, including those with a request in flight. */
  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all(this.#nodes.map((node) => node.pool.destroy()));
  }

  #node(index: number): Node {
    return this.#nodes[index % this.#nodes.length] as Node;
  }

  async #fetch<R extends keyof Routes>(node: Node, route: R, request: Request<R>, limitMs: number): Promise<Response> {
    const [method, template] = route.split(' ') as ['GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE', string];
    const { origin, basePath, pool } = testMode.redirect ?? node;
    // A spread would make a new shape for each request.
    const headers = Object.assign({}, this.#headers, request.headers);
    if (testMode.redirect) delete headers.authorization;
    const exchange = new Exchange(pool, {
      method,
      path: basePath + pathOf(template, request.parameter) + (request.query ? queryString(request.query) : ''),
      headers,
      body: typeof request.body === 'string' ? request.body : JSON.stringify(request.body),
    });
    const timer = setTimeout(exchange.abort, limitMs);
    request.signal?.addEventListener('abort', exchange.abort);
    try {
      const response = await exchange.response;
      node.connectFailure = undefined;
      this.#hasWarned = false;
      return response;
    } catch (cause) {
      const system = (cause as NodeJS.ErrnoException).code ?? '';
      const [code, what] = classify(cause as SystemError, exchange.isAborted);
      const detail = code === 'timeout' ? `waited ${limitMs} ms` : textOf(cause).trim() || system;
      const maybeApplied = method !== 'GET' && (code === 'timeout' || code === 'connection');
      const text = `${what} ${origin}: ${detail}`;
      node.connectFailure = code === 'connect' ? text : undefined;
      throw new UnavailableError(this.outage ?? text, { code, maybeApplied, cause });
    } finally {
      clearTimeout(timer);
      request.signal?.removeEventListener('abort', exchange.abort);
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

function classify(cause: SystemError, timedOut: boolean): [code: string, what: string] {
  // This comes first, because a request whose time is up still waits for its connection to fail.
  if (isConnectFailure(cause)) return ['connect', 'cannot connect to'];
  if (timedOut) return ['timeout', 'no response from'];
  if (TLS_FAILURE.test(cause.code ?? '')) return ['certificate', 'no trusted TLS connection to'];
  return ['connection', 'lost the connection to'];
}

function pathOf(template: string, parameter: string | string[] | undefined): string {
  const values = Array.isArray(parameter) ? parameter : [parameter];
  let next = 0;
  return template.replace(/{\w+}/g, () => encodeURIComponent(values[next++] ?? ''));
}

function queryString(query: object): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  if (given.length === 0) return '';
  return `?${given.map(([name, value]) => `${name}=${encodeURIComponent(String(value))}`).join('&')}`;
}

function parseResponse(status: number, text: string, codec: Codec): unknown {
  if (status === 204) return undefined;
  let body: unknown;
  try {
    body = codec.decode(text);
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

function readCertificates(path: string): Buffer {
  try {
    const pem = readFileSync(path);
    // Node.js would ignore an invalid file, and then distrust every node.
    new X509Certificate(pem);
    return pem;
  } catch (error) {
    throw invalid(`cannot read PEM certificates from ${path}: ${textOf(error)}`);
  }
}
