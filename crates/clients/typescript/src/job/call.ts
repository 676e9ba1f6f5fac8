/** A job with its arguments, for a workflow. */

import { invalid } from '../errors.js';
import type { MessageSendOptions } from '../send-options.js';
import { activeTraceparent } from '../tracing.js';
import type { WorkflowJob } from '../wire.js';
import type { JobQueue } from './queue.js';

const ATTRIBUTES_MAX = 10;

/** `delayMs` counts from the start of the job's step. */
export type JobCallOptions = Pick<MessageSendOptions, 'delayMs' | 'priority' | 'attributes'>;

/** What a job's `call` returns. */
export class JobCall {
  /** @internal */
  readonly queue: JobQueue;
  /** @internal */
  readonly wire: WorkflowJob;
  readonly #validate: () => unknown;

  /** @internal */
  constructor(queue: JobQueue, wire: WorkflowJob, validate: () => unknown) {
    this.queue = queue;
    this.wire = wire;
    this.#validate = validate;
  }

  get name(): string {
    return this.wire.attributes?.job ?? '';
  }

  get args(): unknown {
    return this.queue.context.transport.codec.decode(this.wire.body);
  }

  /**
   * Checks the arguments, which a schema may do asynchronously, and returns the item of a request.
   * @internal
   */
  async encode(key?: string): Promise<WorkflowJob> {
    await this.#validate();
    const traceparent = activeTraceparent();
    const { attributes } = this.wire;
    const isTraced = traceparent && Object.keys(attributes ?? {}).length < ATTRIBUTES_MAX;
    return { ...this.wire, key, attributes: isTraced ? { traceparent, ...attributes } : attributes };
  }
}

/** @internal */
export function checkCall(call: unknown): JobCall {
  if (!(call instanceof JobCall)) throw invalid("a step's jobs must come from a job's call(), not from its send()");
  return call;
}
