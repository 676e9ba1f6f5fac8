/** The switches with which `laneway/testing` takes over every client of the process. */

import type { Endpoint } from '../endpoint.js';
import type { BatchHandler } from '../message.js';
import type { StandIn } from './stand-in.js';

/**
 * The declared batch handlers, by queue and consumer group, for `inline` to run.
 * @internal
 */
export const batchHandlers = new Map<string, Map<string | undefined, BatchHandler>>();

/** @internal */
export const testMode: {
  /** Takes the sends instead of a broker. */
  standIn?: StandIn | undefined;
  /** The broker that gets all other requests. */
  redirect?: Endpoint | undefined;
} = {};
