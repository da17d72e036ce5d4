#!/usr/bin/env bash
# The script that wrote 0.5.0.tar.gz, with the binary of commit 38ed8075 on PATH. Its argument is a checkout of that commit whose
# TypeScript client is built, and `python3` needs httptools. Run it as root in an empty directory:
#
#   unshare --mount --net --uts bash 0.5.0.sh CHECKOUT
#
# The tests pass from three minutes after its end, when the short sleeps and timeouts are over.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh" 0.5.0

# The broker stores the stack traces of failed jobs, so the workers run under a path that says nothing about the machine.
mkdir -p site/node_modules/mortarmq
cp -r "$1"/tests/clients/workers/programs/* "$1/clients/python/src/mortarmq" site
cp -r "$1"/clients/typescript/{dist,package.json} site/node_modules/mortarmq
mount --bind site /mnt

api() { curl -fsS --noproxy '*' "http://127.0.0.1:7191/v1/$1" -H 'X-Narad-Client: script fixture:1' "${@:2}"; }

# Polls a resource until the filter has a value, and prints it.
wait_for() { # PATH FILTER
  local value
  until value=$(api "$1" | jq -er "$2"); do sleep 0.1; done
  echo "$value"
}

wait_for_state() { # JOB STATE
  wait_for "jobs/$1" ".state == \"$2\""
}

run_now() { # JOB...
  for job; do api "jobs/$job/reschedule?delay_ms=0" -X POST; done
}

# The script of each job, for the interpreters in tests/clients/workers/programs. Every child is delayed, and starts by `run_now`.
scripts() { # CHILD_TASK
  jq -n --arg task "$1" '
    def minutes: 180000;
    def decades: 90 * 365 * 86400000;
    def run($name): {do: "run", $name, value: $name};
    def start($name): {do: "start", $name, $task, script: [run($name)], delay_ms: decades};
    def fan_out($name; $scripts): {do: "map", $name, $task, $scripts, delay_ms: decades};
    def wait($of): {do: "wait", name: "\($of) ended", $of, return_exceptions: true};
    def nap: {do: "sleep", name: "nap", ms: minutes};
    def failing: [{do: "fail", unless: "gate"}];
    def slow: [{do: "save", name: "cursor", value: 7}, {do: "progress", value: "half"}, {do: "hold", gate: "gate"}];
    {
      napping: [run("first"), nap, run("last")],
      sleeping: [run("first"), {do: "sleep", name: "sleep", ms: decades}, run("last")],
      mapping: [
        fan_out("early"; [[run("done")], failing, []]), wait("early"),
        fan_out("late"; [[run("done")], failing, [run("pending")], [run("pending")]]), wait("late"),
        run("last")
      ],
      starting: [start("done"), wait("done"), start("pending"), wait("pending"), run("last")],
      bulky: [start("large") + {script: [{do: "text", size: 65450}]}, wait("large"), nap],
      impatient: [start("delayed"), wait("delayed") + {timeout_ms: minutes}, run("last")],
      killed: [
        run("first"), run("tagged") + {value: {"$step": "sleep"}}, {do: "load", name: "cursor"},
        run("slow") + {script: slow}, run("last")
      ]
    }'
}

start_worker() { # LANGUAGE PREFIX
  local command=(python3 -B -m mortarmq worker steps:app)
  [ "$1" = python ] || command=(node node_modules/mortarmq/dist/command/main.js steps.mjs)
  for task in parent child; do mortarmq topics create "$2-$task" --preset jobs --partitions 1; done

  TASKS="{\"$2-parent\": {}, \"$2-child\": {\"max_attempts\": 1}}" WORKER=0 LEASE_S=5 env --chdir /mnt "${command[@]}" --concurrency 8 &
  workers+=($!)
  wait_for "workers?task=$2-parent" '.total == 1'
}

enqueue() { # PREFIX NAME
  local batch
  batch=$(scripts "$1-child" | jq --arg name "$2" '{messages: [{payload: {script: .[$name]}}]}')
  id[$1/$2]=$(http "$1-parent/produce/batch" --json "$batch" | jq -r '.messages[0].id')
}

# Waits until a step has started its children, and prints their ids.
children_of() { # PREFIX NAME STEP
  wait_for "jobs/${id[$1/$2]}/saved" ".values.$3.ids[]?"
}

start_suspended_jobs() { # PREFIX
  local name early late
  for name in "${suspended[@]}"; do enqueue "$1" "$name"; done

  # The first wait is saved with a result, a dead child and a canceled one. The second has two children left.
  mapfile -t early < <(children_of "$1" mapping early)
  run_now "${early[@]:0:2}"
  api "jobs/${early[2]}/cancel" -X POST
  mapfile -t late < <(children_of "$1" mapping late)
  run_now "${late[@]:0:2}"
  wait_for_state "${late[0]}" acked
  wait_for_state "${late[1]}" dead
  pending+=("${late[@]:2}")

  run_now "$(children_of "$1" starting 'done')"
  pending+=("$(children_of "$1" starting pending)")

  # The result of this child fits into that of its parent, but not into one saved value, so the wait is saved in parts.
  run_now "$(children_of "$1" bulky large)"
  wait_for "jobs/${id[$1/bulky]}/saved" '.values.nap and .values["large ended"].parts'
}

start_killed_job() { # PREFIX
  enqueue "$1" killed
  wait_for "jobs/${id[$1/killed]}/saved" '.values.progress'
}

# Saves the ids of the jobs and of their children.
save_jobs() { # PREFIX
  local name children
  for name in "${suspended[@]}"; do wait_for_state "${id[$1/$name]}" scheduled; done

  for name in "${suspended[@]}" killed; do
    children=$(api "jobs/${id[$1/$name]}/saved" | jq '.values | map_values(.ids? // empty)')
    api "jobs/${id[$1/$name]}" | jq --arg name "$name" --argjson children "$children" '{($name): {id, due_at_ms, $children}}'
  done | jq -s add >"receipts/$1"
}

populate_steps() {
  local language worker children workers=() pending=() suspended=(napping sleeping mapping starting bulky impatient)
  local -A id
  for language in python typescript; do
    start_worker $language "$1-$language"
    start_suspended_jobs "$1-$language"
  done

  # The idempotency keys of the children must expire, or they would hide a worker that starts a child again.
  sleep 70
  for language in python typescript; do
    start_killed_job "$1-$language"
    save_jobs "$1-$language"
  done

  # Either process of a worker would settle its jobs if it outlived the other.
  for worker in "${workers[@]}"; do
    mapfile -t children < <(pgrep --parent "$worker")
    kill -KILL "$worker" "${children[@]}"
  done
  run_now "${pending[@]}"
}

# Creates one of everything, under names that start with the argument.
populate() {
  # An operator has changed a declared option. 1 has a result of 60,000 bytes, 2 is dead, 3 is leased with saved values, and 4 was canceled while it ran.
  local jobs=$1-jobs handle
  mortarmq topics create "$jobs" --preset jobs --partitions 1
  jq -n --arg topic "$jobs" '{$topic, settings: {lease_ms: 43200000, max_attempts: 7}, on_dead: true}
    | {app: $topic, worker: "one", phase: "start", tasks: [.]}' >"receipts/$jobs-declaration"
  api declarations --json "@receipts/$jobs-declaration"
  mortarmq groups set "$jobs/default" max_attempts=9 --yes
  mortarmq pub "$jobs" '{n}' --count 4
  settle "$jobs" ack "$(jq -n '{result: ("x" * 60000)}')"
  settle "$jobs" dead '{"reason": "unpaid"}'
  http "$jobs/consume" >"receipts/$jobs"
  handle=$(jq -r .receipt_handle "receipts/$jobs")
  http "$jobs/ack?receipt_handle=$handle&settle=save" --json '{"values": {"page": 1, "progress": 0.5}, "number": 1}'
  http "$jobs/ack?receipt_handle=$handle&settle=save" --json '{"values": {"page": 3}, "number": 3}'
  http "$jobs/consume" >"receipts/$jobs-canceled"
  http "$jobs/jobs/0/3/cancel?running=true" -X POST

  # 1 is superseded by 3, and 2 is distinct. The group is paused for 12 hours.
  local index=$1-index
  mortarmq topics create "$index" --preset jobs --partitions 1
  mortarmq pub "$index" 1 --key acme --header "mortarmq-unique=$index"
  mortarmq pub "$index" 2 --key acme --header "mortarmq-distinct=$index"
  mortarmq pub "$index" 3 --key acme --header "mortarmq-unique=$index"
  http "$index/jobs/0/0?wait=10s"
  mortarmq groups pause "$index/default" --for 12h

  # This comes last, so that the leases of the killed workers have not expired yet.
  populate_steps "$1"
}

export MORTARMQ_IDEMPOTENCY_WINDOW_MS=60000
start
populate checkpoint
back_up_and_restart
populate journal
kill_and_archive
