/** Responds to a client's requests in place of a broker, so that a test's messages pass through the real encoding. */

import { LanewayError, errorOf, textOf } from '../errors.js';
import { fromJson } from '../from-json.js';
import type { JobQueue } from '../job/queue.js';
import { toJson } from '../json.js';
import type * as wire from '../wire.js';
import { testMode } from './switches.js';
import { Runner } from './runner.js';
import { type Entry, type Flow, Store, hasEnded, stepOf } from './store.js';
import { cancelDescendants, hasOutcome, haveEnded, openWaits, wakeNamed } from './waits.js';

type Push = Pick<wire.TransactionOperation, 'queue' | 'partition' | 'payload' | 'headers' | 'transactionId'>;

interface Request {
  parameter?: string | string[];
  query?: unknown;
  body?: unknown;
}

/** @internal */
export class StandIn {
  readonly store = new Store();
  /** `record` has none. */
  readonly #runner: Runner | undefined;
  readonly #throwsErrors: boolean;

  constructor({ runsJobs, throwsErrors }: { runsJobs: boolean; throwsErrors: boolean }) {
    this.#runner = runsJobs ? new Runner(this.store) : undefined;
    this.#throwsErrors = throwsErrors;
  }

  /** Notes where the handlers of the jobs that are about to be sent are declared. */
  register(queues: readonly JobQueue[]): void {
    this.#runner?.register(queues);
  }

  /** Runs the jobs or workflows that were just sent. */
  async run(ids: readonly string[]): Promise<void> {
    const errors = (await this.#runner?.run(ids)) ?? [];
    if (errors.length > 0 && this.#throwsErrors) throw errors[0];
  }

  /** A job is left to its own sender. */
  async runBatchHandlers(id: string): Promise<void> {
    if (this.store.messages.has(id)) await this.run([id]);
  }

  /** Runs a job that was just woken and the rest of its workflow, and then the ancestors that waited for its end. */
  async resume(id: string): Promise<void> {
    for (let entry = this.store.jobs.get(id); entry; entry = entry.parent) {
      if (!isSleeping(entry) || !(entry.hasUnseenWake || hasOutcome(entry))) continue;
      entry.sent.state = 'ready';
      const ids = entry.workflow ? [entry.sent.id, entry.workflow] : [entry.sent.id];
      this.#runner?.forget(ids);
      await this.run(ids);
    }
  }

  /** Comes before a wait for a job or workflow, which would otherwise last for ever. */
  async finish(id: string): Promise<void> {
    await this.#runner?.run([id], true);
    const state = this.store.jobs.get(id)?.sent.state ?? this.store.flows.get(id)?.state;
    if (state ? !hasEnded(state) : !testMode.redirect) throw endlessWait(id);
  }

  /** The JSON text of a job's events, or nothing if the broker of `redirect` has the job. */
  async events(id: string, after: string | null | undefined): Promise<Iterable<string> | undefined> {
    const entry = this.store.jobs.get(id);
    await (entry ? this.#runner?.run([id], true) : this.finish(id));
    return entry && eventsOf(entry, after);
  }

  /** Returns the JSON text of the response, or nothing if the broker of `redirect` should respond. */
  respond(route: keyof wire.Routes, request: Request): string | undefined {
    const [name = '', step = ''] = [request.parameter ?? []].flat();
    const body = typeof request.body === 'string' ? fromJson(request.body) : request.body;
    const [entry, flow] = [this.store.jobs.get(name), this.store.flows.get(name)];
    const response =
      (entry && jobResponse(route, entry, body)) ??
      (route === 'GET /v1/queues/{id}/unique-job' ? this.#findJob(name, request) : undefined) ??
      (flow && this.#flowResponse(route, flow, step, { ...request, body })) ??
      this.#runResponse(route, body) ??
      this.#sendResponse(route, name, body);
    if (response) return toJson(response);
    if (testMode.redirect) return undefined;
    throw new LanewayError(`this test mode takes only sends, so ${route} needs startBroker({ redirect: true })`, {
      code: 'test_mode',
    });
  }

  #findJob(queue: string, request: Request): wire.Job {
    const { uniqueKey, groupId } = request.query as { uniqueKey: string; groupId?: string };
    for (const entry of this.store.jobs.values()) {
      const { sent } = entry;
      if (
        sent.queue === queue &&
        sent.options.uniqueKey === uniqueKey &&
        sent.lane === groupId &&
        !hasEnded(sent.state)
      )
        return statusOfJob(entry);
    }
    throw errorOf('job_not_found', 'no job holds this key', 404);
  }

  /** A receipt is the job's id. */
  #runResponse(route: keyof wire.Routes, body: unknown): object | undefined {
    const job = this.store.jobs.get((body as Partial<wire.MemosRequest> | undefined)?.receipt ?? '');
    if (job && route === 'POST /v1/queues/{id}/memos')
      return { memos: job.events.memos, outcomes: [...job.outcomes.values()].map(fromJson) };
    if (job && route === 'POST /v1/queues/{id}/children')
      return { jobs: this.store.addChildren(job, body as wire.SendChildrenRequest) };
    if (job && route === 'POST /v1/queues/{id}/child-results') {
      const ended = [...job.children].filter(([, list]) => haveEnded(list));
      const children = ended.flatMap(([key, list]) =>
        list.map((child, index) => ({ key, index, count: list.length, job: statusOfJob(child) })),
      );
      return { children };
    }
    if (route !== 'POST /v1/queues/{id}/append') return undefined;
    const results = (body as wire.AppendRequest).receipts.map((item) => {
      const entry = this.store.jobs.get(item.receipt);
      if (entry?.sent.state !== 'running') return { error: { code: 'receipt_expired', message: 'the job has ended' } };
      entry.events.append(item);
      return { ok: true };
    });
    return { results };
  }

  #sendResponse(route: keyof wire.Routes, queue: string, body: unknown): object | undefined {
    const push = ({ queue, partition, payload, headers, transactionId }: Push): ReturnType<Store['add']> => {
      const message = {
        body: toJson(payload),
        groupId: partition,
        attributes: headers,
        dedupId: transactionId,
      };
      return this.store.add(queue ?? '', message);
    };
    switch (route) {
      case 'POST /v1/queues/{id}/messages':
      case 'POST /v1/topics/{topic}/messages': {
        const added = (body as { messages: wire.SendMessage[] }).messages.map((each) => this.store.add(queue, each));
        const messages = added.map(({ entry: { sent, isJob }, duplicate }) => {
          return { messageId: sent.id, duplicate, jobId: isJob ? sent.id : undefined };
        });
        return { messages };
      }
      case 'POST /api/v1/push':
        return (body as { items: Push[] }).items
          .map(push)
          .map(({ entry, duplicate }) => ({ message_id: entry.sent.id, status: duplicate ? 'duplicate' : 'queued' }));
      case 'POST /api/v1/transaction': {
        const { operations, kv = [], timers = [] } = body as wire.TransactionRequest;
        if (kv.length + timers.length > 0)
          throw new LanewayError('this test mode takes no transaction with keys or timers; use recordTransactions', {
            code: 'test_mode',
          });
        for (const operation of operations ?? []) {
          if (operation.type === 'push') push(operation);
          else if (operation.message) this.store.add(operation.queue ?? '', operation.message);
        }
        return { success: true };
      }
      case 'POST /v1/workflows':
        return statusOfFlow(this.store.addFlow(body as wire.WorkflowRequest));
      default:
        return undefined;
    }
  }

  #flowResponse(route: keyof wire.Routes, flow: Flow, step: string, request: Request): object | undefined {
    switch (route) {
      case 'GET /v1/workflows/{id}':
        return statusOfFlow(flow);
      case 'POST /v1/workflows/{id}/cancel':
        if (flow.state === 'succeeded') throw errorOf('job_ended', 'the workflow has succeeded', 409);
        for (const part of flow.steps.flatMap((each) => [each, ...each.jobs.map(({ sent }) => sent)]))
          if (!hasEnded(part.state)) part.state = 'cancelled';
        flow.steps.flatMap(({ jobs }) => jobs).forEach(cancelDescendants);
        flow.state = 'cancelled';
        return statusOfFlow(flow);
      case 'GET /v1/workflows/{id}/steps/{step}/jobs': {
        const { state } = request.query as { state?: string };
        const jobs = stepOf(flow, step).jobs.map(statusOfJob);
        return { jobs: jobs.filter((job) => !state || job.state === state) };
      }
      case 'POST /v1/workflows/{id}/steps/{step}/jobs':
        return { jobs: this.store.addToStep(flow, step, (request.body as { jobs: wire.WorkflowJob[] }).jobs) };
      default:
        return undefined;
    }
  }
}

function jobResponse(route: keyof wire.Routes, entry: Entry, body: unknown): object | undefined {
  if (route === 'POST /v1/jobs/{id}/cancel') {
    if (entry.sent.state === 'succeeded') throw errorOf('job_ended', 'the job has succeeded', 409);
    entry.sent.state = 'cancelled';
    cancelDescendants(entry);
  } else if (route === 'POST /v1/jobs/{id}/wake') {
    if (hasEnded(entry.sent.state)) throw errorOf('job_ended', `the job has ended as ${entry.sent.state}`, 409);
    const { name, signal } = body as wire.WakeRequest;
    if (name) wakeNamed(entry, name, signal);
    else [entry.signal, entry.hasUnseenWake] = [toJson(signal), true];
  } else if (route !== 'GET /v1/jobs/{id}') {
    return undefined;
  }
  return statusOfJob(entry);
}

function* eventsOf(entry: Entry, after: string | null | undefined): Generator<string> {
  if (after === 'end') return;
  yield* entry.events.texts.slice(Number(after ?? 0));
  const { id, state, result, error, reason } = statusOfJob(entry);
  if (!hasEnded(state)) throw endlessWait(id);
  const outcome = state === 'succeeded' ? { result } : { error: error ?? undefined, reason: reason ?? undefined };
  yield toJson({ id: 'end', kind: 'end', state, ...outcome });
}

function endlessWait(id: string): LanewayError {
  return new LanewayError(`nothing runs ${id} in this test mode, so a wait for it would not end`, {
    code: 'test_mode',
  });
}

function isSleeping({ sent, sleeps }: Entry): boolean {
  return sent.state === 'waiting' && sleeps !== undefined;
}

function statusOfJob(entry: Entry): wire.Job {
  const { sent, sentAt, workflow, step, result, progress } = entry;
  const { id, queue, name, state, attempts, error } = sent;
  return {
    ...{ id, messageId: id, queue, name, state, attempts, sentAt, workflow, step },
    ...(isSleeping(entry) && { sleeping: true, waits: openWaits(entry) }),
    ...(entry.log && { log: entry.log }),
    result: fromJson(result ?? 'null'),
    progress: fromJson(progress ?? 'null'),
    error: error === undefined ? null : textOf(error),
    reason: state === 'failed' ? 'deadLettered' : null,
  };
}

function statusOfFlow(flow: Flow): wire.Workflow {
  const steps = flow.steps.map(({ jobs, ...step }) => {
    const counts = { waiting: 0, ready: 0, running: 0, succeeded: 0, failed: 0, cancelled: 0, skipped: 0 };
    for (const { sent } of jobs) counts[sent.state]++;
    return { ...step, counts };
  });
  const queues = new Set(flow.steps.flatMap(({ jobs }) => jobs.map(({ sent }) => sent.queue)));
  return { ...flow, steps, queues: [...queues] };
}
