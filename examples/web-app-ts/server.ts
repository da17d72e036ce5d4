/**
 * A web application that submits jobs, reports their status and cancels them.
 *
 * Build the client with `npm ci && npm run build` in clients/typescript. Then run `npm install` and `npm run server` here.
 */

import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";

import { ConflictError, InvalidRequestError, JobConflictError, NotFoundError } from "mortarmq";
import { z } from "zod";

import { app, countWords, Text } from "./tasks.ts";

type Reply = [status: number, body: object];

const BODY_MAX_BYTES = 100_000;
const Submission = Text.extend({ delayMs: z.number().min(0).max(86_400_000).optional() });

async function submit(request: IncomingMessage): Promise<Reply> {
  if (!(Number(request.headers["content-length"]) <= BODY_MAX_BYTES)) {
    return [413, { error: `expected a Content-Length of at most ${BODY_MAX_BYTES}` }];
  }
  const { text, delayMs } = Submission.parse(await json(request));

  // A caller that repeats its key, as after a double click or a timeout, gets the same job.
  const idempotencyKey = request.headersDistinct["idempotency-key"]?.[0];
  const job = await countWords.enqueue({ text: text.toWellFormed() }, { delayMs, idempotencyKey });
  return [202, { url: `/jobs/${job.id}` }];
}

async function route(request: IncomingMessage): Promise<Reply> {
  if (request.method === "POST" && request.url === "/jobs") return submit(request);

  // An id is no secret, and can name a job of any task. A real application also checks whose job it is.
  const id = /^\/jobs\/([\w-]+)$/.exec(request.url ?? "")?.[1];
  if (id === undefined) return [404, { error: "no such page" }];
  const job = app.job(id);
  // The job's `last_error` can have secrets, so it is not for the caller.
  const { topic, state_name: state, attempts, result = null } = await job.status();
  if (topic !== countWords.name) return [404, { error: "no such job" }];

  if (request.method === "GET") return [200, { state, attempts, words: result }];
  if (request.method === "DELETE") return [200, { state: (await job.cancel()).state_name }];
  return [405, { error: "expected GET or DELETE" }];
}

function replyTo(error: unknown): Reply {
  if (error instanceof z.ZodError) return [400, { error: z.prettifyError(error) }];
  if (error instanceof SyntaxError) return [400, { error: "expected JSON" }];
  if (error instanceof InvalidRequestError) return [400, { error: "the job's id or the Idempotency-Key is invalid" }];
  if (error instanceof NotFoundError) return [404, { error: "no such job" }];
  if (error instanceof JobConflictError)
    return [409, { error: "the job is running or has ended", state: error.job.state_name }];
  if (error instanceof ConflictError && error.code === "JOB_CONFLICT")
    return [409, { error: "the Idempotency-Key is that of another job, or of a canceled one" }];

  console.error(error);
  return [503, { error: "try again, with the same Idempotency-Key" }];
}

const server = createServer((request, response) => {
  void route(request)
    .catch(replyTo)
    .then(([status, body]) => {
      response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
    });
});

server.listen(Number(process.env.PORT ?? 8000), "127.0.0.1", () => {
  console.log(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
});
