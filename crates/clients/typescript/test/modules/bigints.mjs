// Its job computes with a large integer.
import { Client } from 'laneway';

new Client().messageQueue(process.env.QUEUE).job('next', ({ id }) => id + 1n);
