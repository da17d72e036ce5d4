import { App, Reject } from "mortarmq/tasks";

export const app = new App();
export const double = app.task("double", (n) => (n < 0 ? Promise.reject(new Reject("negative")) : 2 * n));
