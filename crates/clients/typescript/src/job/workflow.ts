/** The plan of a workflow. */

import { randomUUID } from 'node:crypto';

import { checkName, checkOptions, invalid } from '../errors.js';
import { toJson } from '../json.js';
import { toSeconds } from '../queue.js';
import { testMode } from '../testing/switches.js';
import type { Transport } from '../transport.js';
import type { WorkflowRequest } from '../wire.js';
import { type JobCall, checkCall } from './call.js';
import { WorkflowHandle } from './handles.js';
import { withQueues } from './queue.js';

export interface WorkflowOptions {
  /** While the record of a workflow with this key lasts, `start` returns that one. */
  key?: string;
  /** The tenant of all its jobs, whose turns, pause and limits they follow. */
  group?: string;
  /** How long its records last after its end. The default is a day. */
  keepMs?: number;
  /** It is cancelled after this time, at most 90 days. The default is 7 days. */
  timeoutMs?: number;
  /** With `park`, a dead-lettered job holds its step open until it is replayed. The default is `continue`. */
  onFailure?: 'continue' | 'park';
}

export interface StepOptions {
  /** The steps that must end first. */
  after?: readonly string[];
  /** Its jobs are skipped unless all of those `succeeded` (the default), or one `failed`. With `ended`, any outcome will do. */
  when?: 'succeeded' | 'failed' | 'ended';
}

export class Workflow {
  readonly #transport: Transport;
  readonly #settings: Omit<WorkflowRequest, 'steps'>;
  readonly #steps: { name: string; after: string[]; when: StepOptions['when']; calls: JobCall[] }[] = [];
  /** It is set by the first `start`, and makes a second one return the same workflow. */
  #requestId: string | undefined;

  /** @internal */
  constructor(transport: Transport, options: WorkflowOptions) {
    checkOptions('a workflow', options, ['key', 'group', 'keepMs', 'timeoutMs', 'onFailure']);
    const { key, group, keepMs, timeoutMs, onFailure } = options;
    this.#transport = transport;
    this.#settings = {
      key,
      groupId: group,
      keep: toSeconds('keepMs', keepMs),
      timeout: toSeconds('timeoutMs', timeoutMs),
      onFailure,
    };
  }

  /** Adds a step, whose jobs run in parallel. Returns its name, for `after`. */
  step(name: string, calls: readonly JobCall[] = [], options: StepOptions = {}): string {
    if (this.#requestId) throw invalid('the workflow has been started');
    checkName("a step's name", name);
    checkOptions('a step', options, ['after', 'when']);
    const { after = [], when } = options;
    if (![calls, after].every(Array.isArray)) throw invalid("a step's jobs and its after must be arrays");
    this.#steps.push({ name, after: [...after], when, calls: calls.map(checkCall) });
    return name;
  }

  /** Creates the workflow with up to 1,000 jobs, wholly or not at all. A running job can add more. */
  async start(): Promise<WorkflowHandle> {
    const headers = { 'idempotency-key': (this.#requestId ??= randomUUID()) };
    const steps = await Promise.all(
      this.#steps.map(async ({ calls, ...step }) => ({
        ...step,
        jobs: await Promise.all(calls.map((call) => call.encode())),
      })),
    );
    const body = toJson({ ...this.#settings, steps } satisfies WorkflowRequest);
    const queues = this.#steps.flatMap(({ calls }) => calls.map((call) => call.queue));
    const { id, duplicate } = await withQueues(queues, () =>
      this.#transport.call('POST /v1/workflows', { body, headers }),
    );
    if (testMode.standIn) await testMode.standIn.run([id]);
    return new WorkflowHandle(this.#transport, id, duplicate ?? false);
  }
}
