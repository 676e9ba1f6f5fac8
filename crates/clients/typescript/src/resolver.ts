/** Orders the addresses of a name. A frozen node still accepts connections, so Node never tries the next by itself. */

import dns, { type LookupAddress } from 'node:dns';
import type { LookupFunction } from 'node:net';

const DEMOTED_MAX = 64;

export class Resolver {
  /** The one that failed longest ago comes first. */
  #demoted: string[] = [];
  #current: string | undefined;

  /** New connections try the address in use last. */
  demote(): void {
    const current = this.#current;
    if (current) this.#demoted = [...this.#demoted.filter((each) => each !== current), current].slice(-DEMOTED_MAX);
  }

  readonly lookup: LookupFunction = (name, options, callback) => {
    dns.lookup(name, options, (error, found, family) => {
      // With `autoSelectFamily` off, Node asks for one address, and could not fall back from one that refuses.
      if (error || !Array.isArray(found)) return callback(error, found, family);
      const rank = ({ address }: LookupAddress): number => this.#demoted.indexOf(address);
      const addresses = [...found].sort((a, b) => rank(a) - rank(b));
      this.#current = addresses[0]?.address;
      callback(null, addresses);
    });
  };
}
