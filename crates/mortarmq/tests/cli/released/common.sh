# shellcheck shell=bash
# Sourced by the scripts that write the archives, with the release as its argument.
release=$1

ip link set lo up
hostname fixture
# With a boot id that no machine has, every later start counts as a reboot. Cluster time then resumes where it stopped, so no
# lease, retention or window ends, whatever the date. Only delays and schedules follow the wall clock.
echo "00000000-0000-0000-0000-000000000${release//./}" >boot_id
mount --bind boot_id /proc/sys/kernel/random/boot_id
mkdir receipts

start() {
  mortarmq serve --dev --data-dir data --disk-reserve-bytes 0 --journal-file-bytes 1MiB &
  node=$!
  trap 'kill -KILL $node' EXIT
  until mortarmq broker ready && mortarmq topics list; do kill -0 $node; sleep 0.1; done
}

# A graceful stop writes a checkpoint.
back_up_and_restart() {
  mortarmq backup backup
  kill -TERM $node
  wait $node
  start
}

# A kill leaves the changes since the restart only in the journal.
kill_and_archive() {
  kill -KILL $node
  wait $node || true
  trap - EXIT
  tar --sort=name --owner=0 --group=0 --numeric-owner -c backup data receipts | gzip -9n >"$release.tar.gz"
}

http() { curl -fsS --noproxy '*' "http://127.0.0.1:7191/v1/topics/$1" "${@:2}"; }

# Leases the next message of a topic, and settles it.
settle() { # TOPIC KIND [BODY]
  http "$1/ack?receipt_handle=$(http "$1/consume" | jq -r .receipt_handle)&settle=$2" --json "${3-}"
}
