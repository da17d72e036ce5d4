"""The patterns of test_tutorials.py, with pika."""

import sys

import pika

connection = pika.BlockingConnection(pika.URLParameters(sys.argv[1]))
channel = connection.channel()


def temporary_queue():
    return channel.queue_declare("", exclusive=True).method.queue


def listen(queue, auto_ack=False):
    """Starts a consumer, and returns a function that waits for so many bodies."""
    bodies = []

    def receive(_channel, method, _properties, body):
        bodies.append(body.decode())
        if not auto_ack:
            channel.basic_ack(method.delivery_tag)

    def take(count):
        while len(bodies) < count:
            connection.process_data_events(1)
        return " ".join(bodies)

    channel.basic_consume(queue, receive, auto_ack)
    return take


def answer(_channel, _method, properties, body):
    channel.basic_publish("", properties.reply_to, body.upper())


channel.queue_declare("pika.hello")
channel.basic_publish("", "pika.hello", "world")
print("hello:", listen("pika.hello", auto_ack=True)(1))

channel.queue_declare("pika.work", durable=True)
workers = [listen("pika.work"), listen("pika.work")]
for body in "1234":
    channel.basic_publish("", "pika.work", body, pika.BasicProperties(delivery_mode=2))
print("work:", " | ".join(take(2) for take in workers))

for kind, pattern, count in [("fanout", "", 3), ("direct", "b.x", 1), ("topic", "a.*", 2)]:
    queue = temporary_queue()
    channel.exchange_declare(kind, kind)
    channel.queue_bind(queue, kind, pattern)
    for key in ("a.x", "b.x", "a.y"):
        channel.basic_publish(kind, key, key)
    print(f"{kind}:", listen(queue)(count))

requests = temporary_queue()
replies = temporary_queue()
channel.basic_consume(requests, answer, auto_ack=True)
channel.basic_publish("", requests, "ping", pika.BasicProperties(reply_to=replies))
print("rpc:", listen(replies)(1))

connection.close()
