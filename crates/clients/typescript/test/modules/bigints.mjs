// Its client reads large integers exactly.
import { Client } from 'laneway';

new Client({ bigints: true }).messageQueue(process.env.QUEUE).job('next', ({ id }) => id + 1n);
