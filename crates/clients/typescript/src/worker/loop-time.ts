/** Measures how long handlers, and the callbacks that they create, occupy the event loop. */

import { type AsyncResource, createHook, executionAsyncResource } from 'node:async_hooks';

export class LoopTime {
  readonly #owned = new WeakSet<object>();
  /** The outermost callback of a handler that runs now. */
  #running: { readonly id: number; readonly since: number } | undefined;
  #ms = 0;
  readonly #hook = createHook({
    init: (_id, _type, _trigger, resource) => {
      if (this.#owned.has(executionAsyncResource())) this.#owned.add(resource);
    },
    before: (id) => {
      if (this.#owned.has(executionAsyncResource())) this.#running ??= { id, since: performance.now() };
    },
    after: (id) => {
      if (this.#running?.id !== id) return;
      this.#ms += performance.now() - this.#running.since;
      this.#running = undefined;
    },
  });

  /** This slows every promise of the process until `stop`. */
  watch(handler: AsyncResource): void {
    this.#owned.add(handler);
    this.#hook.enable();
  }

  stop(): void {
    this.#hook.disable();
    this.#running = undefined;
  }

  /** Returns the time since the last call. */
  take(): number {
    const ms = this.#ms;
    this.#ms = 0;
    return ms;
  }
}
