/** Returns the path of the broker's binary. Throws if the platform is unsupported or its package is not installed. */
export function binaryPath(): string;
