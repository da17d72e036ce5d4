#!/usr/bin/env bash
# The script that wrote 0.2.0.tar.gz, with the binary of commit 871d3bd on PATH. Run it as root in an empty directory:
#
#   unshare --mount --net --uts bash 0.2.0.sh
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh" 0.2.0

sqs() { curl -fsS --noproxy '*' http://127.0.0.1:9324 -H "x-amz-target: AmazonSQS.$1" --json "$(jq -n "$2")"; }

# Creates one of everything, under names that start with the argument.
populate() {
  local orders=$1-orders

  echo 'password of the fixture' | mortarmq users create "$1-user" --consume "$orders"

  mortarmq topics create "$orders" --partitions 1 --set retention_ms=0 --set lease_ms=12h --set session_ms=10m
  echo '{"type":"integer"}' | mortarmq schemas set "$orders" -
  echo '{"type":"number"}' | mortarmq schemas set "$orders" -
  mortarmq topics create "$1-audit" --parent "$orders"
  mortarmq topics create "$1-reminders" --parent "$orders" --delay-ms 365d

  # In the group `default`, 1 is acked, 2 is dead, 3 is leased, 4 is delayed by 100 years and 5 is ready.
  mortarmq pub "$orders" '{n}' --count 3 --key anna --header source=fixture
  mortarmq pub "$orders" 4 --delay 3153600000000
  http "$orders/produce" --json 5 -H 'Idempotency-Key: five'
  settle "$orders" ack
  settle "$orders" 'dead&reason=unpaid'
  http "$orders/consume" >"receipts/$orders"

  # The consumer dies, and its session keeps the partition and the lease.
  mortarmq sub "$orders" --group billing --exclusive --count 1 --exec 'kill -KILL $PPID' || true

  export dead=$1-dead jobs=$1-jobs fifo=$1-jobs.fifo
  sqs CreateQueue '{QueueName: env.dead}'
  sqs CreateQueue '{QueueName: env.jobs, tags: {team: "shop"}, Attributes: {RedrivePolicy:
    {deadLetterTargetArn: "arn:aws:sqs:us-east-1:000000000000:\(env.dead)", maxReceiveCount: 1} | tojson}}'
  sqs SendMessage '{QueueUrl: env.jobs, MessageBody: "dead", MessageAttributes: {size: {DataType: "Number", StringValue: "7"}}}'
  sqs ReceiveMessage '{QueueUrl: env.jobs, VisibilityTimeout: 0}'
  sqs SendMessage '{QueueUrl: env.jobs, MessageBody: "leased"}'
  sqs ReceiveMessage '{QueueUrl: env.jobs, VisibilityTimeout: 43200}' >"receipts/$jobs"
  sqs SendMessage '{QueueUrl: env.jobs, MessageBody: "ready"}'

  sqs CreateQueue '{QueueName: env.fifo, Attributes: {FifoQueue: "true", ContentBasedDeduplication: "true"}}'
  sqs SendMessage '{QueueUrl: env.fifo, MessageGroupId: "anna", MessageBody: "leased"}'
  sqs ReceiveMessage '{QueueUrl: env.fifo, VisibilityTimeout: 43200}' >"receipts/$fifo"
  sqs SendMessage '{QueueUrl: env.fifo, MessageGroupId: "anna", MessageBody: "blocked"}'
}

start
populate checkpoint
back_up_and_restart
populate journal
kill_and_archive
