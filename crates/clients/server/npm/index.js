'use strict';

const { optionalDependencies } = require('./package.json');

/** @returns {string} */
function binaryPath() {
  const platform = `${process.platform}-${process.arch}${process.platform === 'linux' && !hasGlibc() ? '-musl' : ''}`;
  const name = `laneway-server-${platform}`;
  if (!(name in optionalDependencies)) {
    throw new Error(
      `laneway-server has no binary for ${platform}, so run the broker in WSL or a container ` +
        'with Linux and glibc 2.28 or later, and set LANEWAY_URL to its address.',
    );
  }
  try {
    return require.resolve(`${name}/bin/laneway`);
  } catch (cause) {
    throw new Error(
      `The package ${name} with the broker's binary is missing, so install it, ` +
        'or install laneway-server again on this machine with its optional dependencies.',
      { cause },
    );
  }
}

/** @returns {boolean} */
function hasGlibc() {
  const report = /** @type {NodeJS.ProcessReport & { excludeNetwork?: boolean }} */ (process.report);
  const { excludeNetwork = false } = report;
  // Otherwise the report looks up the host name of every open socket.
  report.excludeNetwork = true;
  const { header } = /** @type {{ header: { glibcVersionRuntime?: string } }} */ (report.getReport());
  report.excludeNetwork = excludeNetwork;
  return header.glibcVersionRuntime !== undefined;
}

module.exports = { binaryPath };
