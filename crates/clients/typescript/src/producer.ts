/** Coalesces the sends to one queue into requests, and keeps the order of each lane. */

import { randomUUID } from 'node:crypto';

import { inNextTurn } from './clock.js';
import { InvalidRequestError, LanewayError, OutcomeUnknownError, UnavailableError } from './errors.js';
import { Fifo } from './fifo.js';
import type { Router } from './routing.js';
import type { Reservation, SendBuffer } from './send-buffer.js';
import type { Sticky } from './sticky.js';
import type { Transport } from './transport.js';
import type { Job } from './wire.js';

/** First attempts in flight to one node. Sends that find no room form the next request. */
const REQUESTS_PER_NODE_MAX = 4;
/** The same under a light load, which is fewer messages in those attempts than `LIGHT_MESSAGES`. */
const LIGHT_REQUESTS_PER_NODE_MAX = 8;
const LIGHT_MESSAGES = 32;
/** All requests in flight, including those that are being retried. */
const REQUESTS_MAX = 64;
const REQUEST_BYTES_MAX = 4 << 20;
/** Each has a request to itself. Further ones share requests, like any send. */
const WAITING_SENDS_MAX = 8;
/**
 * Until a send's response, the job's id is unknown and `close` must wait. So a longer wait is left to polls.
 * @internal
 */
export const SEND_WAIT_MS = 1_000;

/** A message that is durable. */
export interface Sent {
  /** The id that the broker gave it. For a duplicate, the id of the first message. */
  readonly id: string;
  /** Whether the broker had stored it already, from an earlier send or an earlier attempt of this one. */
  readonly duplicate: boolean;
  /** The argument for `client.job`, if it was sent with `keepMs`. A duplicate has one only if the first message is a job. */
  readonly jobId?: string;
}

/**
 * A job whose send may have waited for it. `status` is its record, if the broker could read that.
 * @internal
 */
export interface AwaitedSend extends Sent {
  readonly status?: Job | undefined;
}

export interface Outgoing {
  /** The message's item in the request, as JSON text. */
  readonly json: string;
  /** The lane, group or unique key whose order it keeps. */
  readonly lane: string | undefined;
  /** Whether the caller chose a deduplication id, and can therefore send the message again. */
  readonly repeatable: boolean;
  /** A header of the request, so only messages that have the same one can share a request. */
  readonly traceparent?: string | undefined;
  /** A first attempt that also waits for the job's end. It stores what `store` would, so a retry is plain. */
  readonly storeAndWait?: ((requestId: string, node: number) => Promise<Sent>) | undefined;
}

/** The route that stores messages of one kind. */
export interface Sink {
  readonly messagesMax: number;
  readonly sticky?: Sticky;
  /** Makes one attempt. Repeating it with the same `requestId` stores nothing twice. */
  store(messages: readonly Outgoing[], requestId: string, node: number): Promise<(Sent | LanewayError)[]>;
  /** Creates the queue if the error says that it is missing, and it is one for jobs. Returns whether it has. */
  createIfMissing?(error: unknown): Promise<boolean>;
}

interface Pending extends Outgoing, Reservation {
  deadline: number;
  storeAndWait: Outgoing['storeAndWait'];
  finish: ((result: Sent | Error) => void) | undefined;
}

/** The unsent messages of a lane or FIFO group. A message without one gets a `Lane` to itself. */
interface Lane {
  readonly name: string | undefined;
  readonly waiting: Fifo<Pending>;
}

interface Destination {
  readonly node: number | undefined;
  /** Lanes that have messages and no request in flight. */
  readonly ready: Fifo<Lane>;
  firstAttempts: number;
  /** Those of the first attempts. */
  messages: number;
}

export class Producer {
  readonly #transport: Transport;
  readonly #buffer: SendBuffer;
  /** A topic has none. */
  readonly #router: Router | undefined;
  readonly #sink: Sink;
  /** The lanes that are ready or have a request in flight. */
  readonly #lanes = new Map<string, Lane>();
  readonly #destinations = new Map<number | undefined, Destination>();
  #requests = 0;
  #waitingSends = 0;
  #scheduled = false;

  constructor(transport: Transport, buffer: SendBuffer, router: Router | undefined, sink: Sink) {
    this.#transport = transport;
    this.#buffer = buffer;
    this.#router = router;
    this.#sink = sink;
  }

  /** Takes the message's place in its lane before it returns, so calls need not wait for each other. */
  send(message: Outgoing): Promise<Sent> {
    return new Promise((resolve, reject) => {
      // After a spread, V8 would give each message a shape of its own, which makes every access slow.
      const pending: Pending = {
        json: message.json,
        lane: message.lane,
        repeatable: message.repeatable,
        traceparent: message.traceparent,
        storeAndWait: message.storeAndWait,
        bytes: Buffer.byteLength(message.json),
        deadline: Infinity,
        admit: () => this.#enqueue(pending),
        finish: (result) => {
          pending.finish = undefined;
          this.#buffer.release(pending);
          if (result instanceof Error) reject(result);
          else resolve(result);
        },
      };
      this.#buffer.reserve(pending);
    });
  }

  #enqueue(message: Pending): void {
    message.deadline = performance.now() + this.#transport.deliveryTimeoutMs;
    // The wait would hold up the later sends of a lane.
    if (message.storeAndWait && message.lane === undefined && this.#waitingSends < WAITING_SENDS_MAX)
      return void this.#sendWaiting(message);
    message.storeAndWait = undefined;
    const known = message.lane === undefined ? undefined : this.#lanes.get(message.lane);
    const lane = known ?? { name: message.lane, waiting: new Fifo<Pending>() };
    lane.waiting.push(message);
    if (known) return;
    if (lane.name !== undefined) this.#lanes.set(lane.name, lane);
    this.#makeReady(lane);
  }

  /** It takes no place from the requests of other sends. */
  async #sendWaiting(message: Pending): Promise<void> {
    message.deadline += SEND_WAIT_MS;
    this.#waitingSends++;
    await this.#deliver([message], undefined, () => {});
    this.#waitingSends--;
  }

  #makeReady(lane: Lane): void {
    const node = lane.name === undefined ? undefined : this.#router?.leaderOf(lane.name);
    let destination = this.#destinations.get(node);
    if (!destination)
      this.#destinations.set(node, (destination = { node, ready: new Fifo(), firstAttempts: 0, messages: 0 }));
    destination.ready.push(lane);
    this.#schedule();
  }

  /** Waits only for the current turn of the event loop, so that its sends share a request. */
  #schedule(): void {
    if (this.#scheduled) return;
    this.#scheduled = true;
    inNextTurn(() => {
      this.#scheduled = false;
      for (const destination of this.#destinations.values()) {
        while (destination.ready.size > 0 && hasRoom(destination) && this.#requests < REQUESTS_MAX) {
          void this.#sendNext(destination);
        }
      }
    });
  }

  async #sendNext(destination: Destination): Promise<void> {
    const { lanes, messages } = this.#takeRequest(destination.ready);
    this.#requests++;
    destination.firstAttempts++;
    destination.messages += messages.length;
    let isFirstAttempt = true;
    // A request that is retried gives up its place, so that a partition that is down does not stop the others.
    const onAttempted = (): void => {
      if (isFirstAttempt) {
        destination.firstAttempts--;
        destination.messages -= messages.length;
      }
      isFirstAttempt = false;
      this.#schedule();
    };
    await this.#deliver(messages, destination.node, onAttempted);
    this.#requests--;
    onAttempted();
    for (const lane of lanes) {
      if (lane.waiting.size > 0) this.#makeReady(lane);
      else if (lane.name !== undefined) this.#lanes.delete(lane.name);
    }
  }

  #takeRequest(ready: Fifo<Lane>): { lanes: Lane[]; messages: Pending[] } {
    const lanes: Lane[] = [];
    const messages: Pending[] = [];
    let bytes = 0;
    const fits = (next: Pending | undefined): next is Pending => {
      const first = messages[0];
      if (!next || !first) return next !== undefined;
      return (
        messages.length < this.#sink.messagesMax &&
        bytes + next.bytes <= REQUEST_BYTES_MAX &&
        next.traceparent === first.traceparent
      );
    };
    for (let lane = ready.first; lane && fits(lane.waiting.first); lane = ready.first) {
      ready.shift();
      lanes.push(lane);
      for (let next = lane.waiting.first; fits(next); next = lane.waiting.first) {
        lane.waiting.shift();
        messages.push(next);
        bytes += next.bytes;
      }
    }
    return { lanes, messages };
  }

  async #store(messages: Pending[], id: string, node: number, isRepeat: boolean): Promise<(Sent | LanewayError)[]> {
    const [first] = messages;
    if (first?.storeAndWait) {
      const { storeAndWait } = first;
      first.storeAndWait = undefined;
      try {
        return [await storeAndWait(id, node)];
      } catch (error) {
        // A rejected job is left to a plain attempt, whose errors are those of any send.
        if (error instanceof UnavailableError) throw error;
      }
    }
    try {
      return await this.#sink.store(messages, id, node);
    } catch (error) {
      // An earlier attempt may yet reach the new queue, so the caller cannot send again under a new id.
      if (!isRepeat || !(await this.#sink.createIfMissing?.(error))) throw error;
      return this.#sink.store(messages, id, node);
    }
  }

  /** Finishes every message, and never throws. */
  async #deliver(messages: Pending[], node: number | undefined, onAttempted: () => void): Promise<void> {
    const deadline = Math.max(...messages.map((message) => message.deadline));
    const { sticky } = this.#sink;
    let requestId: string | undefined;
    try {
      if (performance.now() >= deadline) {
        throw this.#transport.timedOut('the delivery timeout passed behind earlier sends; nothing was stored');
      }
      const retry = { deadline, node: node ?? sticky?.node, repeatable: false };
      await this.#transport.retry(retry, async (picked, outcomeUnknown) => {
        requestId ??= (sticky?.keyPrefix(picked) ?? '') + randomUUID();
        try {
          const results = await this.#store(messages, requestId, picked, outcomeUnknown);
          finishAttempt(messages, results, outcomeUnknown, this.#transport.canFailOver);
        } catch (error) {
          this.#router?.noteFailure();
          sticky?.noteFailure();
          throw error;
        } finally {
          onAttempted();
        }
      });
    } catch (error) {
      const open = messages.filter((message) => message.finish);
      if (open.length > 1 && mayBlameOneMessage(error)) {
        // The halves go one after the other, because a lane can be in both.
        const middle = open.length >> 1;
        await this.#deliver(open.slice(0, middle), node, onAttempted);
        await this.#deliver(open.slice(middle), node, onAttempted);
        return;
      }
      for (const message of open) {
        message.finish?.(
          error instanceof OutcomeUnknownError
            ? new OutcomeUnknownError(error.cause, message.repeatable)
            : (error as Error),
        );
      }
    }
  }
}

function hasRoom({ firstAttempts, messages }: Destination): boolean {
  return firstAttempts < (messages < LIGHT_MESSAGES ? LIGHT_REQUESTS_PER_NODE_MAX : REQUESTS_PER_NODE_MAX);
}

/** Finishes the messages that have a final result. If others are left, it throws, and the same request is sent again. */
function finishAttempt(
  messages: Pending[],
  results: (Sent | LanewayError)[],
  outcomeUnknown: boolean,
  hasOtherNodes: boolean,
): void {
  if (results.length !== messages.length) {
    throw new UnavailableError('the response has the wrong number of results', {
      code: 'bad_response',
      maybeApplied: true,
    });
  }
  let transient: UnavailableError | undefined;
  let full: LanewayError | undefined;
  let index = 0;
  for (const result of results) {
    const message = messages[index++];
    if (!message?.finish) continue;
    if (result instanceof UnavailableError) {
      if (!transient?.maybeApplied) transient = result;
    } else if (hasOtherNodes && result instanceof LanewayError && result.code === 'storage_full') {
      full = result;
    } else if (outcomeUnknown && result instanceof LanewayError && !(result instanceof InvalidRequestError)) {
      message.finish(new OutcomeUnknownError(result, message.repeatable));
    } else {
      message.finish(result);
    }
  }
  if (transient) throw transient;
  if (full) throw full;
}

/** One bad name, one large payload, one lane over a quota or one field above the feature level makes the broker reject a whole request. */
function mayBlameOneMessage(error: unknown): boolean {
  // The broker never stores an invalid request, whatever happened to earlier attempts.
  if (error instanceof OutcomeUnknownError) return error.cause.status === 400;
  return (
    error instanceof InvalidRequestError ||
    (error instanceof LanewayError && ['limit_reached', 'conflict'].includes(error.code))
  );
}
