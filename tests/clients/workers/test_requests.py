"""The requests that a worker makes for its jobs."""

import threading

from harness import until

BACKLOG = 100
ACK = b'"action":"ack"'


def start_idle_worker(site):
    """It has one slot, and has found no job with its last settlement."""
    site.start("--concurrency=1", "--processes=1")
    site.wait_for_end(site.enqueue("plain", "work", ms=0))
    until(lambda: is_polling(site))


def is_polling(site):
    return any(worker["waiting"] for worker in site.group("plain").get("workers", ()))


def test_an_idle_worker_polls_before_its_ack_is_confirmed(site, proxy):
    start_idle_worker(site)
    acks, may_ack = [], threading.Event()

    def hold_ack(data):
        if ACK in data:
            acks.append(data)
            may_ack.wait()

    proxy.inspect = hold_ack
    job = site.enqueue("plain", "work", ms=0)
    try:
        until(lambda: acks and is_polling(site))
    finally:
        may_ack.set()
    assert site.wait_for_end(job)["state_name"] == "done"
    assert b'"receive"' not in acks[0], "the poll has begun only because the ack timed out"


def test_a_backlog_after_an_idle_time_takes_one_request_per_job(site, proxy):
    start_idle_worker(site)
    requests = []
    proxy.inspect = requests.append

    site.enqueue_many(BACKLOG, "plain", "work", ms=0)
    until(lambda: sum(ACK in it for it in requests) == BACKLOG)
    assert sum(it.startswith(b"POST /v1/work ") for it in requests) < 1.2 * BACKLOG
