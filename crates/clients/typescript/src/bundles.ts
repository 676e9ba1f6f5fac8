/** Lets the library work from inside an application's bundle. It must load before the other modules. */

/* eslint-disable @typescript-eslint/no-require-imports */

const { version } = require('../package.json') as { version: string };
const KEY = Symbol.for(`laneway@${version}`);

/**
 * The exports that later copies of this version use instead of their own. The worker command, and a client that
 * outlives its modules, recognize only the jobs and errors of their own copy of the library.
 * @internal
 */
export function sharedCopy(): unknown {
  return Reflect.get(globalThis, KEY);
}

/**
 * Not every copy does this, because a test runner that resets its modules expects a new one.
 * @internal
 */
export function shareThisCopy(): void {
  Reflect.set(globalThis, KEY, require('./index.js'));
}

// In an ES module, esbuild's stand-in for `require` throws unless a global one exists. undici also calls it later on.
try {
  require('node:os');
} catch (error) {
  if (!process.getBuiltinModule) throw error;
  Reflect.set(globalThis, 'require', (name: string) => {
    const builtin = process.getBuiltinModule(name);
    if (builtin) return builtin;
    throw Object.assign(new Error(`the bundle has no module ${JSON.stringify(name)}`), { code: 'MODULE_NOT_FOUND' });
  });
}
