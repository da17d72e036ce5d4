import { Client } from "mortarmq";
import { OpenTelemetry } from "mortarmq/otel";
import { enqueue } from "mortarmq/postgres";
import { App } from "mortarmq/tasks";
import { Broker } from "mortarmq/testing";

export const client = new Client();
export const app = new App(client).use((_job, next) => next({ factor: 2 }));
export const double = app.task("double", (n: number, { factor }) => n * factor);

// @ts-expect-error The input is a number.
export const wrong = () => double.enqueue("1");

console.log([OpenTelemetry, enqueue, Broker].map((it) => typeof it).join());
