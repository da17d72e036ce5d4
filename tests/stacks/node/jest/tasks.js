/* global module, require */

const { App, Reject } = require("mortarmq/tasks");

const app = new App();
const add = app.task("add", ({ a, b }) => a + b);
const refuse = app.task("refuse", () => Promise.reject(new Reject("no")));

module.exports = { app, add, refuse };
