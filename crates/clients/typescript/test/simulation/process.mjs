// Runs the real library on a virtual clock. Fake timers would not do: a blocked loop must run its timers before it
// reads any response, as Node.js does, and a crash must discard the state of all modules.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { compileFunction } from 'node:vm';

const DIST = fileURLToPath(new URL('../../dist', import.meta.url));
const require = createRequire(import.meta.url);
const compiled = new Map();
/** A tick that a microtask queues runs after all other microtasks. */
const drainMicrotasks = () => new Promise((resolve) => process.nextTick(resolve));

/** Callbacks in the order of their times. */
class Agenda {
  #entries = [];

  get nextAt() {
    return this.#entries[0]?.at ?? Infinity;
  }

  add(entry) {
    this.#entries.splice(this.#entries.findLastIndex(({ at }) => at <= entry.at) + 1, 0, entry);
  }

  delete(entry) {
    this.#entries = this.#entries.filter((other) => other !== entry);
  }

  runNext() {
    this.#entries.shift().run();
  }
}

/** The time of everything outside the process. */
export class Clock extends Agenda {
  now = 0;

  after(ms, run) {
    this.add({ at: this.now + ms, run });
  }

  advanceTo(time) {
    while (this.nextAt <= time) {
      this.now = this.nextAt;
      this.runNext();
    }
    this.now = time;
  }
}

export class Process {
  isAlive = true;
  #clock;
  #timers = new Agenda();
  #io = [];
  #immediates = [];
  #modules = new Map();
  #globals;

  /** `serve(request, respond)` is the network. `respond` takes a status and a body, or nothing for a reset. */
  constructor(clock, random, serve) {
    this.#clock = clock;
    const clear = (timer) => this.#timers.delete(timer);
    this.#globals = {
      performance: { now: () => clock.now },
      Math: Object.create(Math, { random: { value: random } }),
      setTimeout: (run, ms, ...args) => this.#timer(() => run(...args), ms),
      setInterval: (run, ms) => this.#timer((timer) => (timer.refresh(), run()), ms),
      setImmediate: (run) => this.#immediates.push(run),
      clearTimeout: clear,
      clearInterval: clear,
    };
    const dispatch = (request, handler) => this.#dispatch(serve, request, handler);
    class Pool {
      dispatch = dispatch;
      close() {}
    }
    this.#modules.set(join(DIST, 'undici.js'), { Pool, buildConnector() {} });
    this.#modules.set('node:timers', this.#globals);
    this.#modules.set('node:timers/promises', {
      setTimeout: this.sleep,
      setImmediate: () => new Promise(this.#globals.setImmediate),
    });
  }

  sleep = (ms) => new Promise((resolve) => this.#timer(() => resolve(), ms));

  /** Like a signal, it waits for the event loop. */
  post(run) {
    this.#io.push(run);
  }

  load(name, folder = DIST) {
    const path = name.startsWith('.') ? join(folder, name) : name;
    if (this.#modules.has(path)) return this.#modules.get(path);
    if (!path.startsWith(DIST)) return require(path);
    const scope = { ...this.#globals, exports: {}, require: (other) => this.load(other, dirname(path)) };
    if (!compiled.has(path))
      compiled.set(path, compileFunction(readFileSync(path, 'utf8'), Object.keys(scope), { filename: path }));
    this.#modules.set(path, scope.exports);
    compiled.get(path)(...Object.values(scope));
    return scope.exports;
  }

  /** One turn of the event loop. */
  async turn() {
    const clock = this.#clock;
    const call = (run) => (this.isAlive && run(), drainMicrotasks());
    while (this.isAlive && this.#timers.nextAt <= clock.now) await call(() => this.#timers.runNext());
    if (this.#io.length + this.#immediates.length === 0)
      clock.advanceTo(Math.max(clock.now, Math.min(clock.nextAt, this.#timers.nextAt)));
    for (const run of this.#io.splice(0)) await call(run);
    for (const run of this.#immediates.splice(0)) await call(run);
  }

  #timer(run, ms) {
    const refresh = () => {
      this.#timers.delete(timer);
      timer.at = this.#clock.now + Math.max(1, Math.ceil(ms));
      this.#timers.add(timer);
      return timer;
    };
    const timer = { run: () => run(timer), refresh, unref: () => timer };
    return refresh();
  }

  /** A request leaves only when the loop turns, as on a new connection. */
  #dispatch(serve, options, handler) {
    let isAborted = false;
    const request = { ...options, isOpen: () => this.isAlive && !isAborted };
    const read = (status, body) => {
      if (isAborted) return;
      if (!status) return handler.onError(new Error('reset'));
      request.onRead?.();
      handler.onHeaders(status, []);
      handler.onData(Buffer.from(JSON.stringify(body)));
      handler.onComplete();
    };
    this.post(() => {
      handler.onConnect((error) => ((isAborted = true), handler.onError(error)));
      if (!isAborted) serve(request, (status, body) => this.post(() => read(status, body)));
    });
  }
}
