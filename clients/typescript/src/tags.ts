/** The tags of a job, which a header holds as a JSON list. */

import { kindOf } from "./checks.js";

/** Returns the tags without repeats. */
export function checkTags(tags: unknown): string[] {
  if (!Array.isArray(tags)) throw new TypeError(`tags must be an array of strings, not ${kindOf(tags)}`);
  for (const tag of tags as unknown[]) {
    if (typeof tag !== "string") throw new TypeError(`a tag must be a string, not ${kindOf(tag)}`);
    if (!tag.isWellFormed()) throw new RangeError("a tag must be valid Unicode");
    const size = Buffer.byteLength(tag);
    if (size < 1 || size > BYTES_MAX) throw new RangeError(`a tag must have 1 to ${BYTES_MAX} bytes, not ${size}`);
  }

  const distinct = [...new Set(tags as string[])];
  if (distinct.length <= COUNT_MAX) return distinct;
  throw new RangeError(`a job can have up to ${COUNT_MAX} tags, not ${distinct.length}`);
}

/** `Excess` is the type of the error if they are too many together. */
export function inheritTags(
  task: string,
  inherited: readonly string[],
  own: unknown,
  Excess: new (message: string) => Error = RangeError,
): string[] {
  const tags = [...inherited, ...checkTags(own ?? [])];
  try {
    return checkTags(tags);
  } catch (error) {
    throw new Excess(`${task}: ${(error as Error).message}, of which it inherits ${inherited.length}`);
  }
}

/** Any producer can write the header, so a malformed one must not fail the job. */
export function readTags(header: string | undefined): string[] {
  try {
    return header ? checkTags(JSON.parse(header)) : [];
  } catch {
    return [];
  }
}

export const TAGS_HEADER = "mortarmq-tags";
// The broker's limits.
const COUNT_MAX = 10;
const BYTES_MAX = 128;
