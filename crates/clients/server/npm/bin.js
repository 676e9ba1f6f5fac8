#!/usr/bin/env node
// Runs the broker's binary, passes signals on to it, and exits as it does.
'use strict';

const { spawn } = require('node:child_process');
const { constants } = require('node:os');
const { binaryPath } = require('./index.js');

/** @type {NodeJS.Signals[]} */
const STOP_SIGNALS = ['SIGINT', 'SIGTERM'];
/** @type {NodeJS.Signals[]} */
const OTHER_SIGNALS = ['SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2', 'SIGCONT'];

// npm and `timeout` repeat a signal that the whole process group got, and a second one cuts the broker's shutdown short.
const DUPLICATE_WINDOW_MS = 250;

/** @param {string} binary */
function run(binary) {
  // The handlers come first, so that no signal ends the launcher while the broker starts.
  let stoppedAt = -Infinity;
  for (const signal of STOP_SIGNALS) {
    process.on(signal, () => {
      if (performance.now() - stoppedAt < DUPLICATE_WINDOW_MS) return;
      stoppedAt = performance.now();
      broker.kill(signal);
    });
  }
  for (const signal of OTHER_SIGNALS) process.on(signal, () => broker.kill(signal));
  process.on('SIGTSTP', () => {
    broker.kill('SIGSTOP');
    process.kill(process.pid, 'SIGSTOP');
  });

  // In its own process group, the broker gets a terminal's Ctrl-C only once, from the launcher.
  const broker = spawn(binary, process.argv.slice(2), { stdio: 'inherit', detached: true });
  broker.on('error', (error) => fail(`Cannot run ${binary} (${error.message}), so install laneway-server again.`));
  if (broker.pid === undefined) return;

  // SIGKILL cannot be passed on. This shell stops the broker when its pipe from the launcher closes.
  const watchdog = spawn('/bin/sh', ['-c', `read -r _; kill -TERM ${broker.pid}; kill -CONT ${broker.pid}`], {
    stdio: ['pipe', 'ignore', 'ignore'],
    detached: true,
  });
  // An image without a shell still runs the broker.
  watchdog.on('error', () => {});

  broker.on('exit', (code, signal) => {
    watchdog.kill('SIGKILL');
    if (signal === null) process.exit(code ?? 1);
    // The exit code applies if Node ignores the signal, as it does SIGPIPE.
    process.exitCode = 128 + constants.signals[signal];
    process.removeAllListeners(signal);
    process.kill(process.pid, signal);
  });
}

/** @param {string} message */
function fail(message) {
  console.error(message);
  process.exitCode = 1;
}

try {
  run(binaryPath());
} catch (error) {
  fail(/** @type {Error} */ (error).message);
}
