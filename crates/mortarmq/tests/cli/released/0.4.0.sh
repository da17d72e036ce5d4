#!/usr/bin/env bash
# The script that wrote 0.4.0.tar.gz, with the binary of commit 62e249f2 on PATH. Run it as root in an empty directory:
#
#   unshare --mount --net --uts bash 0.4.0.sh
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh" 0.4.0

# The key that the clients derive for the task `index` with the argument `document=17`.
derived_key=sha256:$(printf '["index",{"document":1.7e+1}]' | sha256sum | cut -d ' ' -f 1)

create() { # TOPIC GROUP_SETTING...
  mortarmq topics create "$1" --preset jobs --partitions 1 --set retention_ms=0
  mortarmq groups set "$1/default" lease_ms=12h "${@:2}" --yes
}

save_ids() { # TOPIC OFFSET...
  for offset in "${@:2}"; do http "$1/jobs/0/$offset"; done | jq -s 'map(.id)' >"receipts/$1-ids"
}

# Creates one of everything, under names that start with the argument.
populate() {
  # 1 has a result, 2 has an error in its place, 3 is dead with a long error text, 4 is leased and 5 is canceled.
  local jobs=$1-jobs
  create "$jobs"
  mortarmq pub "$jobs" '{n}' --count 5 --idempotency-key 'key-{n}'
  settle "$jobs" ack '{"result": {"total": 42}}'
  settle "$jobs" ack '{"result_error": "not JSON"}'
  settle "$jobs" dead "$(jq -n '{reason: ("unpaid;" * 500)}')"
  http "$jobs/consume" >"receipts/$jobs"
  mortarmq jobs cancel "$jobs" 0 5
  save_ids "$jobs" {0..4}

  # acme is at its limit, and has over 16 waiting messages, so some are stored compactly. nova has had a turn, and zeta has not.
  local fair=$1-fair
  create "$fair" max_leases_per_key=1
  mortarmq pub "$fair" '{n}' --count 20 --key acme
  mortarmq pub "$fair" '2{n}' --count 2 --key nova
  mortarmq pub "$fair" 23 --key zeta
  http "$fair/consume" >"receipts/$fair"
  settle "$fair" ack

  # 1 is acked, so 2 waits for the interval of its key.
  create "$1-spaced" key_interval_ms=1h
  mortarmq pub "$1-spaced" '{n}' --count 2 --key acme
  settle "$1-spaced" ack

  # 1 is leased, and 2 is superseded by 3, which is delayed by 100 years.
  local index=$1-index
  create "$index" keep_latest=true
  mortarmq pub "$index" 1 --key "$derived_key"
  http "$index/consume" >"receipts/$index"
  mortarmq pub "$index" 2 --key "$derived_key"
  mortarmq pub "$index" 3 --key "$derived_key" --delay 3153600000000
  http "$index/jobs/0/1?wait=10s"
  save_ids "$index" {0..2}

  create "$1-reports"
  mortarmq schedules set "$1-reports" sweep --interval 1m --payload 1
  mortarmq schedules pause "$1-reports" sweep
}

start
populate checkpoint
back_up_and_restart
populate journal
kill_and_archive
