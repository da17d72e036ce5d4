#!/usr/bin/env bash
# The script that wrote 0.3.0.tar.gz, with the binary of commit 96c25cf9 on PATH. Run it as root in an empty directory:
#
#   unshare --mount --net --uts bash 0.3.0.sh
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh" 0.3.0

# Creates a topic with its group `default` in a shard.
create() {
  mortarmq topics create "$1" --set retention_ms=0 --set lease_ms=12h "${@:3}"
  mortarmq groups create "$1/default"
  [ "$(http "$1" | jq .shard)" = "$2" ] || mortarmq topics move "$1" --shard "$2"
}

# Creates one of everything, under names that start with the first argument. The other two are the shards.
populate() {
  local home=$2 other=$3

  # The move comes first, so that a checkpoint which it causes holds nothing else. 1 is acked, 2 is dead, 3 is leased and 4 is ready.
  local moved=$1-moved
  create "$moved" "$home" --partitions 1
  mortarmq pub "$moved" '{n}' --count 4 --idempotency-key 'key-{n}'
  settle "$moved" ack
  settle "$moved" 'dead&reason=unpaid'
  http "$moved/consume" >"receipts/$moved"
  for topic in paid rest jobs; do create "$1-$topic" "$home" --partitions 1; done
  create "$1-urgent" "$other" --max-priority 2
  create "$1-reports" "$other" --partitions 2
  mortarmq topics move "$moved" --shard "$other"

  mortarmq exchanges create "$1-unmatched" --type fanout
  mortarmq exchanges bind "$1-unmatched" --topic "$1-rest"
  mortarmq exchanges create "$1-regions" --type headers --internal
  mortarmq exchanges bind "$1-regions" --topic "$1-paid" --match region=eu --match vip --mode any
  mortarmq exchanges create "$1-events" --type topic --alternate "$1-unmatched"
  mortarmq exchanges bind "$1-events" --exchange "$1-regions" --key 'order.*'
  mortarmq pub --exchange "$1-events" --routing-key order.paid --header region=eu --idempotency-key one 1
  mortarmq pub --exchange "$1-events" --routing-key user.created 2

  # The message of priority 2 that was published first is acked.
  for message in 0:1 2:2 1:3 2:4; do mortarmq pub "$1-urgent" "${message#*:}" --priority "${message%:*}"; done
  settle "$1-urgent" ack

  # 1 is leased and counts toward both limits, 2 is canceled, 3 is postponed by 100 years, and 4 to 6 are ready.
  local jobs=$1-jobs
  mortarmq groups set "$jobs/default" rate_limit=3 rate_interval_ms=31d max_leases=1
  mortarmq pub "$jobs" '{n}' --count 6
  http "$jobs/consume" >"receipts/$jobs"
  mortarmq jobs cancel "$jobs" 0 2
  mortarmq jobs reschedule "$jobs" 0 3 --delay 3153600000000
  mortarmq groups pause "$jobs/default"

  mortarmq schedules set "$1-reports" leap --cron '0 9 29 2 *' --time-zone Europe/Berlin --partition 1 --payload 29 \
    --key anna --header source=fixture --ttl 1h
  mortarmq schedules set "$1-reports" tick --interval 1s --partition 0 --payload 1
  until [ -n "$(mortarmq peek "$1-reports")" ]; do sleep 0.1; done
}

start
mortarmq shards add
populate checkpoint 0 1
back_up_and_restart
populate journal 1 0
kill_and_archive
