/** The messages, jobs and workflows that a test mode keeps in memory. */

import { randomUUID } from 'node:crypto';

import { errorOf } from '../errors.js';
import { fromJson } from '../from-json.js';
import type * as wire from '../wire.js';
import { Events } from './events.js';

/** A message or job that the application has sent. */
export interface SentMessage {
  /** The job's id, or else the message's. */
  readonly id: string;
  /** The name of the queue or topic. */
  readonly queue: string;
  /** The job's name. A plain message has none. */
  readonly name: string | undefined;
  /** The payload, or the job's arguments, after JSON. */
  readonly data: unknown;
  /** The lane or group. */
  readonly lane: string | undefined;
  readonly attributes: Readonly<Record<string, string>>;
  /** The other fields of the send, as the HTTP API names them, such as `delay` in seconds. */
  readonly options: Readonly<Record<string, unknown>>;
  readonly state: wire.JobState;
  readonly attempts: number;
  readonly result: unknown;
  /** What the last failed attempt threw. */
  readonly error: unknown;
}

/** @internal */
export interface Entry {
  readonly sent: { -readonly [K in keyof SentMessage]: SentMessage[K] };
  readonly body: string;
  readonly isJob: boolean;
  readonly sentAt: string;
  readonly events: Events;
  readonly workflow?: string;
  readonly step?: string;
  /** JSON text, so that each reader gets its own copy. */
  result?: string | undefined;
  progress?: string | undefined;
  log?: wire.JobLog;
  signal?: string | undefined;
  hasUnseenWake?: boolean;
  sleeps?: number;
  /** Whether its last run ended without using an attempt. */
  resumes?: boolean;
  /** What it sleeps on now. */
  waits?: readonly wire.NewWait[] | undefined;
  /** By kind and key, each as JSON text. */
  readonly outcomes: Map<string, string>;
  readonly children: Map<string, Entry[]>;
  parent?: Entry;
}

/** @internal */
export interface Step extends Omit<wire.WorkflowStep, 'counts'> {
  readonly jobs: Entry[];
}

/** @internal */
export interface Flow extends Omit<wire.Workflow, 'steps' | 'queues'> {
  readonly steps: Step[];
}

/** @internal */
export class Store {
  readonly sent: SentMessage[] = [];
  readonly jobs = new Map<string, Entry>();
  readonly messages = new Map<string, Entry>();
  readonly flows = new Map<string, Flow>();
  /** The latest message with each deduplication key. */
  readonly #keyed = new Map<string, Entry>();

  add(queue: string, message: wire.SendMessage): { entry: Entry; duplicate: boolean } {
    const { jobId, dedupId, uniqueKey, groupId } = message;
    const key = (dedupId ?? uniqueKey) ? JSON.stringify([queue, groupId, dedupId, uniqueKey]) : undefined;
    const first = jobId ? this.jobs.get(jobId) : this.#keyed.get(key ?? '');
    if (first && !(uniqueKey && hasEnded(first.sent.state))) return { entry: first, duplicate: true };
    const entry = this.#insert(queue, message, { isJob: Boolean(message.keep) });
    if (key) this.#keyed.set(key, entry);
    return { entry, duplicate: false };
  }

  addFlow({ key, groupId, steps, keep, timeout, onFailure }: wire.WorkflowRequest): Flow {
    const first = key
      ? [...this.flows.values()].find((flow) => flow.key === key && flow.groupId === groupId)
      : undefined;
    if (first) return { ...first, duplicate: true };
    const names = steps.map(({ name }) => name);
    if (new Set(names).size < names.length || steps.some(({ after }) => after?.some((name) => !names.includes(name))))
      throw errorOf('invalid_request', 'each step needs a name of its own, and `after` must name steps', 400);
    const flow: Flow = {
      id: randomUUID(),
      key,
      ...(groupId && { groupId }),
      state: 'running',
      createdAt: new Date().toISOString(),
      keep: keep ?? 86_400,
      timeout: timeout ?? 7 * 86_400,
      onFailure: onFailure ?? 'continue',
      steps: steps.map(({ name, after = [], when }) => {
        return { name, after, when: when ?? 'succeeded', state: after.length > 0 ? 'waiting' : 'running', jobs: [] };
      }),
    };
    this.flows.set(flow.id, flow);
    for (const { name, jobs = [] } of steps) this.addToStep(flow, name, jobs);
    return flow;
  }

  addToStep(flow: Flow, name: string, jobs: readonly wire.WorkflowJob[]): wire.AddedJob[] {
    const step = stepOf(flow, name);
    if (hasEnded(step.state)) throw errorOf('conflict', `the step ${JSON.stringify(name)} has ended`, 409);
    return jobs.map(({ queue, key, ...message }) => {
      const place = JSON.stringify([flow.id, name, key ?? randomUUID()]);
      const first = this.#keyed.get(place);
      if (first) return { id: first.sent.id, duplicate: true };
      const kind = { isJob: true, workflow: flow.id, step: name };
      const entry = this.#insert(queue, { ...message, groupId: flow.groupId }, kind);
      if (step.state === 'waiting') entry.sent.state = 'waiting';
      this.#keyed.set(place, entry);
      step.jobs.push(entry);
      return { id: entry.sent.id, duplicate: false };
    });
  }

  addChildren(parent: Entry, { key, at = 0, jobs }: wire.SendChildrenRequest): wire.AddedJob[] {
    const children = parent.children.get(key) ?? [];
    parent.children.set(key, children);
    return jobs.map(({ queue, ...message }, index) => {
      const duplicate = at + index in children;
      const child = (children[at + index] ??= this.#insert(
        queue,
        { ...message, groupId: parent.sent.lane },
        { isJob: true },
      ));
      child.parent = parent;
      return { id: child.sent.id, duplicate };
    });
  }

  #insert(
    queue: string,
    { body, attributes = {}, groupId, ...options }: wire.SendMessage,
    kind: Pick<Entry, 'isJob' | 'workflow' | 'step'>,
  ): Entry {
    const sent: Entry['sent'] = {
      id: options.jobId ?? randomUUID(),
      queue,
      name: attributes.job,
      data: fromJson(body),
      lane: groupId ?? undefined,
      attributes,
      options,
      state: 'ready',
      attempts: 0,
      result: undefined,
      error: undefined,
    };
    const entry = {
      sent,
      body,
      sentAt: new Date().toISOString(),
      events: new Events(),
      outcomes: new Map(),
      children: new Map(),
      ...kind,
    };
    this.sent.push(sent);
    (kind.isJob ? this.jobs : this.messages).set(sent.id, entry);
    return entry;
  }
}

/** @internal */
export function stepOf(flow: Flow, name: string): Step {
  const step = flow.steps.find((each) => each.name === name);
  if (!step) throw errorOf('step_not_found', `the workflow has no step ${JSON.stringify(name)}`, 404);
  return step;
}

/** @internal */
export function hasEnded(state: string): boolean {
  return !['waiting', 'ready', 'running'].includes(state);
}
