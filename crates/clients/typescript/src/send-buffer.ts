/** Bounds the messages that a client has accepted and the broker has not yet confirmed. */

import { Fifo } from './fifo.js';
import { closedError } from './transport.js';

export interface Reservation {
  readonly bytes: number;
  /** Called once the message has room. Messages are admitted in the order of `reserve`. */
  admit(): void;
}

export class SendBuffer {
  readonly #messagesMax: number;
  readonly #bytesMax: number;
  readonly #waiting = new Fifo<Reservation>();
  #messages = 0;
  #bytes = 0;
  #closed = false;
  #onEmpty: (() => void) | undefined;

  constructor(messagesMax: number, bytesMax: number) {
    this.#messagesMax = messagesMax;
    this.#bytesMax = bytesMax;
  }

  reserve(reservation: Reservation): void {
    if (this.#closed) throw closedError();
    this.#waiting.push(reservation);
    this.#admit();
  }

  release(reservation: Reservation): void {
    this.#messages--;
    this.#bytes -= reservation.bytes;
    this.#admit();
    if (this.#messages === 0) this.#onEmpty?.();
  }

  /** Rejects further messages, and waits until all earlier ones are stored or have failed. */
  async close(): Promise<void> {
    this.#closed = true;
    if (this.#messages > 0) await new Promise<void>((resolve) => (this.#onEmpty = resolve));
  }

  #admit(): void {
    for (let next = this.#waiting.first; next; next = this.#waiting.first) {
      // An empty buffer takes a message of any size, which would otherwise wait for ever.
      if (this.#messages > 0 && (this.#messages >= this.#messagesMax || this.#bytes + next.bytes > this.#bytesMax))
        return;
      this.#waiting.shift();
      this.#messages++;
      this.#bytes += next.bytes;
      next.admit();
    }
  }
}
