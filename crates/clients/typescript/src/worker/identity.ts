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

/** Changes the concurrency in the headers that `identify` returned. */
export function reidentify(headers: Record<string, string>, concurrency: number): void {
  const fields = new URLSearchParams(headers['x-laneway-worker']);
  fields.set('concurrency', String(concurrency));
  headers['x-laneway-worker'] = fields.toString();
}
