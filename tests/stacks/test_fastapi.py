"""FastAPI under `uvicorn[standard]`, which replaces the event loop with uvloop."""

import json
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from harness import until
from harness.nodes import free_port, request
from installs import python_stack

HERE = Path(__file__).parent


def test_routes_get_results_across_a_restart_of_the_broker(node, start):
    python = python_stack("fastapi", "fastapi==0.171.0", "uvicorn[standard]==0.59.1")
    port = free_port()
    server = start(python, "-m", "uvicorn", "fastapi_app:api", "--host", "127.0.0.1", "--port", str(port), cwd=HERE)
    start(python, "-m", "mortarmq", "worker", "fastapi_app:queue", cwd=HERE)

    def event_loop():
        with suppress(ConnectionError):
            return request(port, "GET", "/loop").json()

    def total(number):
        body, route = json.dumps({"prices": [number, 1]}).encode(), "/async" if number % 2 else "/blocking"
        return request(port, "POST", route, body, {"Content-Type": "application/json"}).json()

    assert until(event_loop, 120) == "uvloop"
    with ThreadPoolExecutor(20) as threads:
        assert list(threads.map(total, range(100))) == list(range(1, 101))
        node.kill()
        totals = threads.map(total, range(100))
        node.start()
        assert list(totals) == list(range(1, 101))

    server.terminate()
    assert server.wait(60) in (0, -signal.SIGTERM)
    output = server.log.read_text()
    assert "Application shutdown complete" in output
    assert "Traceback" not in output
