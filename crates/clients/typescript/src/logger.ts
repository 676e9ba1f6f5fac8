/** Passes the library's warnings and errors to the application's logger. */

import { printable, textOf } from './errors.js';

/** A logger that never finishes must not keep a worker from stopping. */
const FLUSH_MS_MAX = 5_000;

/** Gets the library's warnings and errors. `console` is one. */
export interface Logger {
  warn(text: string): void;
  /**
   * Gets each failure that makes a dead letter, with what was thrown. A worker that stops waits up to 5 s for
   * a promise.
   *
   * With `--processes`, the main process reports a copy of the error, with only its name, message and stack;
   * to keep the job's scope, capture the error in the middleware. Nothing reports an attempt that kills the
   * whole worker. A worker whose key lacks `queues.list` cannot read a message queue's attempt limit. It
   * reports every failure of a job that was sent without `maxAttempts`, and only the `DeadLetter` errors of
   * plain handlers.
   */
  error?(text: string, error: unknown): unknown;
}

/** @internal */
export class Log {
  readonly #logger: Logger;
  readonly #pending = new Set<Promise<void>>();

  constructor(logger: Logger) {
    this.#logger = logger;
  }

  get takesErrors(): boolean {
    return typeof this.#logger.error === 'function';
  }

  readonly warn = (text: string): void => this.#logger.warn(`laneway: ${printable(text)}`);

  /** A line of the worker command. A logger without `info` gets only the warnings. */
  line(level: 'INFO' | 'WARNING', text: string): void {
    if (level === 'WARNING') this.#logger.warn(`laneway: ${text}`);
    else (this.#logger as { info?(text: string): void }).info?.(`laneway: ${text}`);
  }

  error(text: string, error: unknown): void {
    const line = `laneway: ${printable(text)}`;
    // The console would print the error's control characters, and the credentials in an HTTP client's error.
    const report = async (): Promise<void> =>
      void (await (this.#logger === console ? console.error(line) : this.#logger.error?.(line, error)));
    const pending = report()
      .catch((failure: unknown) => this.warn(`the logger failed (${textOf(failure)}) to report that ${text}`))
      .finally(() => this.#pending.delete(pending));
    this.#pending.add(pending);
  }

  async flush(): Promise<void> {
    if (this.#pending.size === 0) return;
    let timer: NodeJS.Timeout | undefined;
    const timeout = new Promise((resolve) => (timer = setTimeout(resolve, FLUSH_MS_MAX)));
    await Promise.race([Promise.allSettled(this.#pending), timeout]);
    clearTimeout(timer);
  }
}
