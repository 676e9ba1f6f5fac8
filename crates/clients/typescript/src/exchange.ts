/** One HTTP request and its whole response. undici's `request` would add a stream and an abort signal to each. */

import type { Dispatcher } from 'undici';

export interface Response {
  readonly status: number;
  readonly text: string;
  readonly isText: boolean;
}

const decoder = new TextDecoder();

export class Exchange {
  readonly response: Promise<Response>;
  #aborted: Error | undefined;
  #abort: ((reason: Error) => void) | undefined;

  constructor(dispatcher: Dispatcher, options: Dispatcher.DispatchOptions) {
    this.response = new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      let status = 0;
      let isText = false;
      dispatcher.dispatch(options, {
        onConnect: (abort) => {
          if (this.#aborted) abort(this.#aborted);
          else this.#abort = abort;
        },
        onHeaders(statusCode, headers) {
          status = statusCode;
          isText = contentType(headers).startsWith('text/plain');
          return true;
        },
        onData(chunk) {
          chunks.push(chunk);
          return true;
        },
        onComplete: () => resolve({ status, isText, text: decoder.decode(Buffer.concat(chunks)) }),
        onError: reject,
      });
    });
  }

  get isAborted(): boolean {
    return this.#aborted !== undefined;
  }

  /** A request that waits for its connection ends when that opens or fails. */
  readonly abort = (): void => {
    this.#aborted ??= new Error('the request was aborted');
    this.#abort?.(this.#aborted);
  };
}

/** `headers` alternates between names and values. */
function contentType(headers: readonly Buffer[]): string {
  const name = 'content-type';
  const at = headers.findIndex(
    (field, index) => index % 2 === 0 && field.length === name.length && field.toString().toLowerCase() === name,
  );
  return at < 0 ? '' : String(headers[at + 1]);
}
