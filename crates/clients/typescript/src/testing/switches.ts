/** The switches with which `laneway/testing` takes over every client of the process. */

import type { Pool } from 'undici';

import type { StandIn } from './stand-in.js';

/** @internal */
export const testMode: {
  /** Takes the sends instead of a broker. */
  standIn?: StandIn | undefined;
  /** The broker that gets all other requests. */
  redirect?: { readonly origin: string; readonly basePath: string; readonly pool: Pool } | undefined;
} = {};
