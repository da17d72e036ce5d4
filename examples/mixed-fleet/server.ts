/** A web server whose jobs run in Python. It starts a post, streams the draft, and passes on the author's decision. */

import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";

import { JobConflictError } from "mortarmq";
import { App, type JobHandle, type ListedJob } from "mortarmq/tasks";
import { z } from "zod";

// The name is that of the Python app.
const app = new App({ name: "blog" });

const Post = z.strictObject({
  subject: z
    .string()
    .min(1)
    .max(200)
    .refine((text) => text.isWellFormed()),
});
const writePost = app.remote("write_post", { schema: Post, result: z.string().nullable() });

type Reply = [status: number, body: object];

const BODY_MAX_BYTES = 10_000;

async function route(request: IncomingMessage, response: ServerResponse): Promise<Reply | undefined> {
  // A real application takes the author from a session.
  const [, author, id, action = ""] = /^\/(\w{1,64})\/posts(?:\/([\w-]+)(\/\w+))?$/.exec(request.url ?? "") ?? [];
  if (!author) return [404, { error: "no such page" }];
  if (request.method === "POST" && !(Number(request.headers["content-length"]) <= BODY_MAX_BYTES)) {
    return [413, { error: `expected a Content-Length of at most ${BODY_MAX_BYTES}` }];
  }

  const tags = [`author:${author}`];
  if (request.method === "POST" && !id) {
    const job = await writePost.enqueue(Post.parse(await json(request)), { key: author, tags });
    return [202, { id: job.id }];
  }

  const posts = await Array.fromAsync(app.jobs({ task: writePost, tags }));
  if (request.method === "GET" && !id) return [200, await Promise.all(posts.map(describe))];

  // An id is no secret, so it counts only among the author's own jobs.
  const job = posts.find((post) => post.id === id);
  if (job && request.method === "POST" && action === "/approval") {
    const { accepted } = await job.signal("approval", z.boolean().parse(await json(request)));
    return accepted ? [200, {}] : [409, { error: "already decided" }];
  }
  if (job && request.method === "GET" && action === "/events") {
    await sendEvents(job, request, response);
    return undefined;
  }
  return [404, { error: "no such post" }];
}

async function describe(job: ListedJob): Promise<object> {
  const state = job.view.state_name;
  return { id: job.id, state, text: state === "done" ? await job.result({ timeoutMs: 30_000 }) : null };
}

/** Sends server-sent events until the job ends. A browser that reconnects continues after its last one. */
async function sendEvents(job: JobHandle, request: IncomingMessage, response: ServerResponse): Promise<void> {
  response.writeHead(200, { "content-type": "text/event-stream", "cache-control": "no-store" }).flushHeaders();
  const closed = new AbortController();
  if (response.closed) return;
  response.on("close", () => {
    closed.abort();
  });

  try {
    for await (const event of job.events({ after: request.headers["last-event-id"], signal: closed.signal })) {
      response.write(`id: ${event.id}\ndata: ${JSON.stringify(event)}\n\n`);
    }
  } catch (error) {
    if (!closed.signal.aborted) console.error(error);
  }
  response.end();
}

function replyTo(error: unknown): Reply {
  if (error instanceof z.ZodError) return [400, { error: z.prettifyError(error) }];
  if (error instanceof SyntaxError) return [400, { error: "expected JSON" }];
  if (error instanceof JobConflictError) return [409, { error: "the job has ended" }];

  console.error(error);
  return [503, { error: "try again" }];
}

const server = createServer((request, response) => {
  void route(request, response)
    .catch(replyTo)
    .then((reply) => {
      if (reply) response.writeHead(reply[0], { "content-type": "application/json" }).end(JSON.stringify(reply[1]));
    });
});

server.listen(Number(process.env.PORT ?? 8000), "127.0.0.1", () => {
  console.log(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
});
