/** One HTTP request and its whole response. undici's `request` would add a stream and an abort signal to each. */

import type { Dispatcher } from 'undici';

import { inNextTurn } from './clock.js';

export interface Response {
  readonly status: number;
  readonly text: string;
  readonly isText: boolean;
  /** The node knows that another would serve better. */
  readonly asksToAvoid: boolean;
  /** It also closes this connection. */
  readonly closes: boolean;
  /** Set if the node has peers. In a probe it is `silent-node` or `absent-node` if one does not respond. */
  readonly cluster: string | undefined;
}

const decoder = new TextDecoder();
/** After the heartbeats of a long poll comes its real status, and perhaps a reason to avoid the node. */
const STATUS_LINE = /^ +(\d{3})( [\w-]+)?\n/;

export class Exchange {
  readonly response: Promise<Response>;
  isAbandoned = false;
  /** When the last bytes of its body arrived. In a long poll, those are heartbeats. */
  heardAt = -Infinity;
  #reject!: (reason: Error) => void;
  #aborted: Error | undefined;
  #abort: ((reason: Error) => void) | undefined;

  constructor(dispatcher: Dispatcher, options: Dispatcher.DispatchOptions) {
    this.response = new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      let status = 0;
      let isText = false;
      let asksToAvoid = false;
      let closes = false;
      let cluster: string | undefined;
      this.#reject = reject;
      dispatcher.dispatch(options, {
        onConnect: (abort) => {
          if (this.#aborted) abort(this.#aborted);
          else this.#abort = abort;
        },
        onHeaders(statusCode, headers) {
          status = statusCode;
          isText = header(headers, 'content-type')?.startsWith('text/plain') ?? false;
          asksToAvoid = header(headers, 'x-laneway-avoid') !== undefined;
          closes = asksToAvoid && header(headers, 'connection') === 'close';
          cluster = header(headers, 'x-laneway-cluster');
          return true;
        },
        onData: (chunk) => {
          this.heardAt = performance.now();
          chunks.push(chunk);
          return true;
        },
        onComplete() {
          let text = decoder.decode(chunks.length === 1 ? chunks[0] : Buffer.concat(chunks));
          const line = STATUS_LINE.exec(text);
          if (line) [status, asksToAvoid, text] = [Number(line[1]), line[2] !== undefined, text.slice(line[0].length)];
          resolve({ status, isText, asksToAvoid, closes, cluster, text });
        },
        onError: reject,
      });
    });
  }

  get isAborted(): boolean {
    return this.#aborted !== undefined;
  }

  /** Whether any of the request may have reached the node. */
  get isSent(): boolean {
    return this.#abort !== undefined;
  }

  /** Like `abort`, but it ends at once. */
  readonly abandon = (): void => {
    this.isAbandoned = true;
    this.#reject(new Error('the node failed its health check'));
    this.abort();
  };

  /** Like `abort`, but it does not wait for a name to resolve or a connection to open. */
  readonly timeOut = (): void => {
    this.abort();
    if (this.isSent) return;
    // After a blocked event loop, the connection's own outcome may be waiting.
    inNextTurn(() => this.#reject(Object.assign(new Error('timed out'), { code: 'UND_ERR_CONNECT_TIMEOUT' })));
  };

  /** A request that waits for its connection ends when that opens or fails. */
  readonly abort = (): void => {
    this.#aborted ??= new Error('the request was aborted');
    this.#abort?.(this.#aborted);
  };
}

/** `headers` alternates between names and values. */
function header(headers: readonly Buffer[], name: string): string | undefined {
  for (let at = 0; at < headers.length; at += 2) {
    const field = headers[at] as Buffer;
    if (field.length === name.length && field.toString().toLowerCase() === name) return headers[at + 1]?.toString();
  }
  return undefined;
}
