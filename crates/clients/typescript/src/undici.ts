/** Bun resolves the plain name `undici` to a stand-in of its own, whose pools do nothing. A path gets the package. */

export { Pool, buildConnector } from 'undici/index.js';
