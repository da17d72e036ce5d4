// The patterns of test_tutorials.py, with amqplib. CommonJS, because only `require` finds packages through NODE_PATH.
const { Buffer } = require("node:buffer");
const amqp = require("amqplib");

/** Starts a consumer, and resolves to its first `count` bodies. */
function take(channel, queue, count, noAck = false) {
  return new Promise((resolve, reject) => {
    const bodies = [];
    const receive = (message) => {
      if (!noAck) channel.ack(message);
      if (bodies.push(message.content) === count) resolve(bodies.join(" "));
    };
    channel.consume(queue, receive, { noAck }).catch(reject);
  });
}

async function main() {
  const connection = await amqp.connect(process.argv[2]);
  const channel = await connection.createConfirmChannel();

  await channel.assertQueue("js.hello", { durable: false });
  channel.sendToQueue("js.hello", Buffer.from("world"));
  console.log("hello:", await take(channel, "js.hello", 1, true));

  await channel.assertQueue("js.work");
  const workers = [take(channel, "js.work", 2), take(channel, "js.work", 2)];
  await channel.checkQueue("js.work");
  for (const body of "1234") channel.sendToQueue("js.work", Buffer.from(body), { persistent: true });
  console.log("work:", (await Promise.all(workers)).join(" | "));

  for (const [kind, pattern, count] of [["fanout", "", 3], ["direct", "b.x", 1], ["topic", "a.*", 2]]) {
    const { queue } = await channel.assertQueue("", { exclusive: true });
    await channel.assertExchange(kind, kind, { durable: false });
    await channel.bindQueue(queue, kind, pattern);
    for (const key of ["a.x", "b.x", "a.y"]) channel.publish(kind, key, Buffer.from(key));
    console.log(`${kind}:`, await take(channel, queue, count));
  }

  const replyTo = "amq.rabbitmq.reply-to";
  const reply = take(channel, replyTo, 1, true);
  const { queue } = await channel.assertQueue("", { exclusive: true });
  const answer = ({ content, properties }) => channel.sendToQueue(properties.replyTo, Buffer.from(`${content}`.toUpperCase()));
  await channel.consume(queue, answer, { noAck: true });
  channel.sendToQueue(queue, Buffer.from("ping"), { replyTo });
  console.log("rpc:", await reply);

  await channel.waitForConfirms();
  await connection.close();
}

main();
