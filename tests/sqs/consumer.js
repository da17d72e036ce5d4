// Runs sqs-consumer until it has deleted twelve messages, and prints what it saw. The SDK checks the MD5 of each body.
import { setTimeout } from "node:timers/promises";
import { SQS } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const endpoint = process.env.AWS_ENDPOINT_URL;
if (!endpoint) throw new Error("AWS_ENDPOINT_URL is not set: run this through .ci/sqs");
const sqs = new SQS({ endpoint });

const { QueueUrl } = await sqs.createQueue({ QueueName: "javascript" });
const Entries = Array.from({ length: 10 }, (_, n) => ({ Id: `m${n}`, MessageBody: `é ${n}` }));
await sqs.sendMessageBatch({ QueueUrl, Entries });
for (const MessageBody of ["fails once", "slow"]) await sqs.sendMessage({ QueueUrl, MessageBody });
const missingQueue = await sqs.getQueueUrl({ QueueName: "missing" }).catch((error) => error.name);

const receives = {};
const errors = [];
const consumer = Consumer.create({
  sqs,
  queueUrl: QueueUrl,
  batchSize: 10,
  messageSystemAttributeNames: ["ApproximateReceiveCount"],
  visibilityTimeout: 60,
  heartbeatInterval: 1,
  terminateVisibilityTimeout: true,
  async handleMessage(message) {
    const count = (receives[message.Body] = Number(message.Attributes.ApproximateReceiveCount));
    if (message.Body === "fails once" && count === 1) throw new Error("the first attempt fails");
    if (message.Body === "slow") await setTimeout(1500);
    return message;
  },
});
let deleted = 0;
consumer.on("error", (error) => errors.push(error.message));
consumer.on("message_processed", () => ++deleted === 12 && consumer.stop({ abort: true }));
process.on("exit", () => console.log(JSON.stringify({ receives, errors, missingQueue })));
consumer.start();
