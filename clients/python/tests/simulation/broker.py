"""A broker that leases the jobs of a case, and records what the worker does with them."""

import itertools
import json
import re

from mortarmq._http import Response, TransportError

from .table import seconds

REFUSAL = {"error": "refused by the case", "code": "REFUSED", "outcome": "refused"}


class Broker:
    """Stands in for the transport of a client."""

    def __init__(self, clock, lease, record):
        self.leases = {}
        """By receipt handle."""
        self.is_running = lambda handle: False
        self._clock = clock
        self._lease = lease
        self._record = record
        self._handles = itertools.count()
        self._ready = []
        self._faults = []
        self._limit = {}
        clock.on_advance.append(self._expire)

    def apply(self, verb, words, options):
        """Returns whether the event is one of the broker."""
        lease = next((it for it in self.leases.values() if it["id"] in words), None)
        match verb:
            case "enqueue":
                flags = dict.fromkeys(words[1:], True) | {name: options.get(name) for name in ("key", "cause")}
                self._ready.append({"id": words[0], "topic": options.get("task", "plain"), "attempt": 1} | flags)
            case "cancel":
                lease["canceled"] = True
            case "revoke":
                del self.leases[lease["receipt_handle"]]
            case "limit":
                self._limit = {} if words[0] == "none" else {"limit": words[0]}
            case "refuse" | "proxy" | "drop" | "delay":
                self._faults.append({"verb": verb, "kind": words[0]} | options)
            case "heal":
                self._faults.clear()
            case _:
                return False
        return True

    def send(self, request, timeouts):
        body = json.loads(request.content)
        route = request.url.path.rpartition("/")[2]
        if route == "declarations":
            return respond(200, {"interval_ms": 86_400_000})

        limit = self._clock.now + timeouts.silence
        items = body.get("settle", []) if route == "work" else [body]
        receive = body.get("receive")
        if not items:
            self._clock.wait(lambda: self._available(receive), receive["wait_ms"] / 1000)

        faults = {it["verb"]: it for item in items or [{"action": "poll"}] for it in self._faults_of(item)}
        if "drop" in faults:
            response = None
        elif "proxy" in faults:
            response = Response(int(faults["proxy"]["status"]), "", b"", None)
        elif route == "work":
            results = [self._settle(item) for item in items]
            messages = self._receive(receive)
            limit_field = self._limit if messages else {}
            response = respond(200, {"results": results, "messages": messages, "errors": []} | limit_field)
        else:
            result = self._settle(body)
            response = respond(200, {}) if result["status"] == 204 else respond(result["status"], result)

        delay = seconds(faults["delay"]["by"]) if "delay" in faults else 0
        if response is None or (delay and self._clock.now + delay > limit):
            self._clock.sleep(limit - self._clock.now)
            return TransportError("timed out")
        if delay:
            self._clock.sleep(delay)
        return response

    def _faults_of(self, item):
        kinds = ["all", item["action"], *item]
        return [it for it in self._faults if it["kind"] in kinds and it.get("task") in (None, item.get("topic"))]

    def _available(self, receive):
        return [job for job in self._ready if job["topic"] in receive["topics"]]

    def _receive(self, receive):
        """As in the real broker, a response has the jobs of one task, of which the worker runs the fewest."""
        if not receive or not (jobs := self._available(receive)):
            return []

        topic = min((job["topic"] for job in jobs), key=lambda it: receive["running"].get(it, 0))
        messages = []
        ahead = 0 if self._limit else receive.get("ahead", {}).get(topic, 0)
        for job in [it for it in jobs if it["topic"] == topic][: receive["max"] + ahead]:
            self._ready.remove(job)
            handle = f"{job['id']}:{next(self._handles)}"
            messages.append(job | {"receipt_handle": handle, "lease_ms": round(self._lease * 1000)})
            self.leases[handle] = messages[-1] | {"ends_at": self._clock.now + self._lease}
        return messages

    def _settle(self, item):
        action, handle = item["action"], item["receipt_handle"]
        lease = self.leases.get(handle)
        refusal = next((it for it in self._faults_of(item) if it["verb"] == "refuse"), None)
        is_canceled = bool(lease and lease.get("canceled") and not refusal)
        is_held = lease and (not is_canceled or action in ("extend", "release"))
        status = int(refusal["status"]) if refusal else 204 if is_held else 410

        if action == "extend":
            # A shard that is down expires no lease.
            if lease and (status == 204 or status >= 500):
                lease["ends_at"] = self._clock.now + item["lease_ms"] / 1000
        elif status < 500:
            is_early = action != "save" and self.is_running(handle)
            self._record(describe(item), *[f"({status})"] * (status != 204), *["while it runs"] * is_early)
            if lease and not refusal and action != "save":
                del self.leases[handle]

        return {"status": status, "canceled": is_canceled and action != "release"} | ({} if status == 204 else REFUSAL)

    def _expire(self):
        for handle in [handle for handle, lease in self.leases.items() if lease["ends_at"] < self._clock.now]:
            self._record("expire", self.leases.pop(handle)["id"])


def respond(status, body):
    return Response(status, "", b"", body)


def describe(item):
    words = [item["action"], item["receipt_handle"].partition(":")[0]]
    words += re.findall(r"^\w+|SIG[A-Z]+", item.get("reason", ""))
    words += [f"{name}={item[name]}" for name in ("delay_ms", "step") if name in item]
    flags = ("result", "result_error", "pause", "pause_key", "until")
    return " ".join(words + [name for name in flags if name in item])
