/** The jobs of server.ts. Start as many workers as you need, each with `npm run worker`. */

import { App, Reject } from "mortarmq/tasks";
import { z } from "zod";

// The short timeout bounds a web request during an outage.
export const app = new App({ timeoutMs: 6000 });

export const Text = z.strictObject({ text: z.string().max(100_000) });

export const countWords = app.task("count_words", { schema: Text, timeoutMs: 60_000 }, ({ text }) => {
  const words = text.match(/\S+/g);
  if (!words) throw new Reject("the text is empty");
  return words.length;
});
