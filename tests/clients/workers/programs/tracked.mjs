// Adds the guide's Sentry setup to the app, with a transport that only records. tracked.py mirrors it.

import * as Sentry from "@sentry/node";

import { record } from "./app.mjs";
import { app } from "./hooks.mjs";
import { reportToSentry } from "./sentry-setup.mjs";

export { app };

Sentry.getClient().getTransport().send = async ([, items]) => {
  for (const [{ type }, { level, message, tags }] of items) {
    if (type === "event") record("sentry", { level, message, tags });
  }
  return {};
};
app.onDead(reportToSentry);
