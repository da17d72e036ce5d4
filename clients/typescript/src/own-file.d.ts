/**
 * The URL or the path of a file of this package, which a bundle may have lost. Each module system has its own way to
 * name it, so `scripts/finish-build.js` writes this module.
 */
export const OWN_FILE: string | undefined;
