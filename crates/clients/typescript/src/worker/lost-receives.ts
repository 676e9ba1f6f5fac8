/** Tells the broker of receives whose responses were lost, so that it returns their messages at once. */

import { randomUUID } from 'node:crypto';

import { UnavailableError } from '../errors.js';

const LISTED_MAX = 8;
/** More than one request can list, because all of a worker's receives may fail together. */
const KEPT_MAX = 4 * LISTED_MAX;

export class LostReceives {
  /** Oldest first. Of a refused receive, the broker has said that it did nothing. */
  #lost: { readonly id: string; readonly wasRefused: boolean }[] = [];

  /** Whether an unreported receive may have leased messages. */
  get mayHoldMessages(): boolean {
    return this.#lost.some((lost) => !lost.wasRefused);
  }

  /** Makes one attempt of a receive, which must send the headers that it gets. */
  async track<T>(receive: (headers: Record<string, string>) => Promise<T>): Promise<T> {
    const id = randomUUID().replaceAll('-', '');
    const listed = this.#lost.slice(0, LISTED_MAX).map((lost) => lost.id);
    const headers: Record<string, string> = { 'x-laneway-receive-id': id };
    if (listed.length > 0) headers['x-laneway-lost-receives'] = listed.join();
    try {
      const response = await receive(headers);
      this.#lost = this.#lost.filter((lost) => !listed.includes(lost.id));
      return response;
    } catch (error) {
      if (error instanceof UnavailableError && error.code !== 'connect' && error.code !== 'certificate')
        this.#add(id, error.status !== undefined && !error.maybeApplied);
      throw error;
    }
  }

  #add(id: string, wasRefused: boolean): void {
    if (this.#lost.push({ id, wasRefused }) <= LISTED_MAX) return;
    // The refusals during an election must not displace the receive that the failed node had.
    const refused = this.#lost.findIndex((lost) => lost.wasRefused);
    if (refused >= 0 || this.#lost.length > KEPT_MAX) this.#lost.splice(Math.max(refused, 0), 1);
  }
}
