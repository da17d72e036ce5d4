// Publishes to the topics `down` and `up` at the same time, and waits only for `up`. spreader.py mirrors it.

import { Client } from "mortarmq";

const ROUNDS = 10;

const client = new Client({ timeoutMs: 600_000 });
for (let number = 0; number < ROUNDS; number++) {
  void client.publish("down", number);
  await client.publish("up", number);
}
