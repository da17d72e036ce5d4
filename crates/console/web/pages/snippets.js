// Commands and programs that use a topic, ready to copy. They never contain the user's credentials.

import { topicFrame } from "../components/topic-frame.js";
import { card, code, copyButton, muted } from "../components/widgets.js";
import { identity } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function snippetsPage({ topic }) {
  // The address comes from a link, so every character that a shell or a string literal treats specially is escaped.
  const path = new URL(".", location.href).pathname.replace(
    /[^\w./%-]/g,
    (sign) => `%${sign.charCodeAt(0).toString(16)}`,
  );
  const url = location.origin + path.slice(0, -1);
  const hasLogin = identity.name !== null;
  const curl = hasLogin ? 'curl -H "Authorization: Bearer $MORTARMQ_TOKEN"' : "curl";
  const base = `${url}/v1/topics/${topic}`;
  const snippets = {
    curl: `${curl} '${base}/produce' -H 'Content-Type: application/json' -d '{"id":1}'
${curl} '${base}/consume?wait=5s'
${curl} -X POST '${base}/ack?receipt_handle=HANDLE'`,
    Python: `from mortarmq import Client, Worker

with Client("${url}") as client:
    client.publish("${topic}", {"id": 1})
    Worker(client, "${topic}", lambda message: print(message.text)).run(until_empty=True)`,
    TypeScript: `import { Client, Worker } from "mortarmq";

const client = new Client("${url}");
await client.publish("${topic}", { id: 1 });
await new Worker(client, "${topic}", (message) => console.log(message.text())).run({ untilEmpty: true });`,
  };
  const note = [
    "These use the address of this console. Point applications at the HTTP listener instead, port 7191 by default.",
    hasLogin && " They read a token from MORTARMQ_TOKEN.",
  ];
  const cards = Object.entries(snippets).map(([title, text]) =>
    card(
      title,
      code(text),
      copyButton(() => text),
    ),
  );
  return topicFrame(topic, "Snippets", cards, muted(note));
}
