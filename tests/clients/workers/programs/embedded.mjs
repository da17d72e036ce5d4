// Runs the app of the worker tests in a worker inside this program. embedded.py mirrors it.

import { app } from "./app.mjs";

await app.run({ concurrency: 1 });
