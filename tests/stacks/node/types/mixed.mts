import { App } from "mortarmq/tasks";

import { app, client } from "./tasks.cjs";

export const own = new App().use((_job, next) => next({ factor: 3 }));
export const triple = own.task("triple", (n: number, { factor }) => n * factor);
export const job = triple.enqueue(1);
export const apps: App[] = [app, new App(client)];
