/** Returns the absolute path of the broker's binary. If this platform has none, the error names the remedy. */
export function binaryPath(): string;
