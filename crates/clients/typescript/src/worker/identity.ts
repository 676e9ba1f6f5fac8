/** How a worker introduces itself, so that the console and `ctl` can list it. */

import { randomBytes } from 'node:crypto';
import { hostname } from 'node:os';

/** The headers of one worker. The renewal of a lane's lease names no queue and no group, so `lanes` gives them. */
export function identify(concurrency: number, lanes?: { queue: string; group: string }): Record<string, string> {
  const fields = new URLSearchParams({
    id: randomBytes(8).toString('hex'),
    host: hostname(),
    pid: String(process.pid),
    concurrency: String(concurrency),
    ...lanes,
  });
  return { 'x-laneway-worker': fields.toString() };
}
