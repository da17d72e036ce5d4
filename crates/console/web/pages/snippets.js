// Commands and programs that use a topic, ready to copy. They never contain the user's credentials.

import { topicFrame } from "../components/topic-frame.js";
import { code, copyableCard, muted } from "../components/widgets.js";
import { h } from "../lib/dom.js";
import { identity } from "../lib/session.js";
import { apiUrl } from "../lib/urls.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Route } from "../lib/urls.js" */

/** In the group `default`, a snippet would ack the application's messages. */
const TRIAL_GROUP = "console-trial";

/** @type {(route: Route) => Child} */
export function snippetsPage({ topic }) {
  const url = apiUrl();
  const hasLogin = identity.name !== null;
  const curl = hasLogin ? 'curl -H "Authorization: Bearer $MORTARMQ_TOKEN"' : "curl";
  const base = `${url}/v1/topics/${topic}`;
  const snippets = {
    curl: `${curl} '${base}/produce' -H 'Content-Type: application/json' -d '{"id":1}'
${curl} '${base}/consume?group=${TRIAL_GROUP}&wait=5s'
${curl} -X POST '${base}/ack?group=${TRIAL_GROUP}&receipt_handle=HANDLE'`,
    Python: `from mortarmq import Client, Worker

with Client("${url}") as client:
    client.publish("${topic}", {"id": 1})
    worker = Worker(client, "${topic}", lambda message: print(message.text), group="${TRIAL_GROUP}")
    worker.run(until_empty=True)`,
    TypeScript: `import { Client, Worker } from "mortarmq";

const client = new Client("${url}");
await client.publish("${topic}", { id: 1 });
const worker = new Worker(client, "${topic}", (message) => console.log(message.text()), { group: "${TRIAL_GROUP}" });
await worker.run({ untilEmpty: true });`,
  };
  const effects = h(
    "p",
    { class: "notice info" },
    `Each snippet publishes a message that every group receives. It reads in the group ${TRIAL_GROUP}, so other groups keep their messages. `,
    `Delete that group afterward, or it keeps every later message: mortarmq groups delete ${topic}/${TRIAL_GROUP}`,
  );
  const note = [
    "These use the address of this console. Point applications at the HTTP listener instead, port 7191 by default.",
    hasLogin && " They read a token from MORTARMQ_TOKEN.",
  ];
  const cards = Object.entries(snippets).map(([title, text]) => copyableCard(title, text, code(text)));
  return topicFrame(topic, "Snippets", effects, cards, muted(note));
}
