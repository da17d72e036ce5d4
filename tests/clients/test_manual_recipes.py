"""The manual's recipes for signals, output and the store run as they are written.

`test_manual.py` runs the examples that print their output, such as the approval.
"""

import hashlib
import json
import os
import shlex
import socket
import subprocess
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest

from clients.s3 import running_s3
from clients.test_manual import PROGRAMS, WORKERS, blocks, shell
from harness import until
from harness.nodes import free_port, request
from harness.proxy import proxy_to
from mortarmq import Client
from mortarmq.tasks import App

__all__ = ["shell"]

SIGNALS = "docs/guides/signals.md"
OUTPUT = "docs/guides/output.md"
AGENT = "docs/guides/agent.md"
LARGE_VALUES = "docs/guides/large-values.md"
PERSONAL_DATA = "docs/operating/personal-data.md"

# It wants a tool for the first message. Its first reply to the tool breaks off.
MODELS = {
    "model.py": """
from mortarmq.tasks import current_job

def reply(messages, on_text):
    on_text("you said ")
    if len(messages) == 3 and current_job().attempt == 1:
        raise ConnectionError("the model is down")
    on_text(messages[-1]["text"])
    tool = {} if messages[1:] else {"tool": "date"}
    return {"role": "assistant", "text": f"you said {messages[-1]['text']}", **tool}

def use(tool):
    return tool.upper()
""",
    "model.mjs": """
let failures = 1;

export async function reply(messages, onText) {
  onText("you said ");
  if (messages.length === 3 && failures-- > 0) throw new Error("the model is down");
  onText(messages.at(-1).text);
  return { role: "assistant", text: `you said ${messages.at(-1).text}`, ...(messages[1] ? {} : { tool: "date" }) };
}

export const use = async (tool) => tool.toUpperCase();
""",
}
SERVERS = {
    "python": "python -m flask --app web run --host 127.0.0.1 --port {}",
    "javascript": """node --input-type=module --eval '(await import("./web.mjs")).web.listen({}, "127.0.0.1")'""",
}
BROWSER = """
import { follow } from "./page.mjs";

// Node.js would exit during the pause before a reconnect.
const alive = setInterval(() => {}, 1000);
globalThis.EventSource = class extends EventSource {
  close() {
    super.close();
    clearInterval(alive);
  }
};
follow(process.argv[1], (text) => console.log(JSON.stringify(text)));
"""

both_languages = pytest.mark.parametrize("language", PROGRAMS)


@both_languages
@pytest.mark.parametrize("page", [SIGNALS, OUTPUT, AGENT, LARGE_VALUES, PERSONAL_DATA])
def test_each_recipe_is_short(page, language):
    assert max(len(block.splitlines()) for block in blocks(page, language)) < 40


@contextmanager
def started(shell, command, **options):
    with shell.start(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def is_listening(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True


def stream(port, job_id, **headers):
    """The lines of a whole stream."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", f"/events?job={job_id}", headers=headers)
        return connection.getresponse().read().decode().split("\n\n")[:-1]


@both_languages
def test_a_browser_follows_the_agent_through_a_broken_connection(shell, tmp_path, language):
    shell.save(AGENT, language)
    for kind in {language, "javascript"}:
        shell.save(OUTPUT, kind)
    for name, text in MODELS.items():
        (tmp_path / name).write_text(text)

    with (
        shell.worker(WORKERS[language].format("agent")),
        started(shell, SERVERS[language].format(port := free_port())),
        proxy_to(port) as proxy,
        closing(App(Client(shell.url, token=""))) as app,
    ):
        until(lambda: list(app.client.list_topics()) and is_listening(port))
        job = app.job(app.client.publish("chat", {"prompt": "hello"}).id)
        requests = []
        proxy.inspect = requests.append
        browser = ["node", "--experimental-eventsource", "--input-type=module", "--eval", BROWSER]

        command = shlex.join([*browser, f"{proxy.endpoint}/events?job={job.id}"])
        with started(shell, command, stdout=subprocess.PIPE) as page:
            texts = map(json.loads, page.stdout)
            assert "you said hello\nyou said DATE" in texts
            for connection in proxy.connections.copy():
                connection.shutdown(socket.SHUT_RDWR)

            job.signal("message-2", "")
            job.signal("message-1", "bye")
            *_, last = texts
            assert (last, page.wait()) == ("you said hello\nyou said DATE\nyou said bye", 0)

        assert [b"last-event-id" in it.lower() for it in requests] == [False, True]
        assert [it["role"] for it in job.result()][::2] == ["user", "tool", "user"]

        first, *later = stream(port, job.id)
        assert stream(port, job.id, **{"Last-Event-ID": first.split()[1]}) == later
        assert sum('"reset"' in it for it in later) == 1
        unknown = ["nonsense", "00000000-0000-8000-8000-000000000001", "..", ""]
        assert [request(port, "GET", f"/events?job={it}").status for it in unknown] == [404] * 4


def test_commands_signal_and_follow_a_job(shell):
    (signal,), (follow,) = blocks(SIGNALS, "sh"), blocks(OUTPUT, "sh")
    shell.save(SIGNALS, "python")
    program = "from approval import app, publish; print(publish.enqueue(18).id); app.drain()"
    job_id = shell.evaluate("python", program).split()[-1]

    with started(shell, follow.replace("ID", job_id), stdout=subprocess.PIPE) as follower:
        shell.run(signal.replace("ID", job_id))
        program = f"from approval import app; app.drain(); print('result:', app.job({job_id!r}).result(0))"
        assert shell.evaluate("python", program).endswith("result: published\n")
        assert "done" in follower.communicate(timeout=30)[0].splitlines()[-1]


@both_languages
def test_s3_store(shell, tmp_path, language):
    programs = {
        "python": """
from mortarmq.tasks import App, ResultUnavailableError, step
from s3_store import S3Store

app = App(name="shop", store=S3Store("jobs"))

@app.task
def recognize(scan: str) -> str:
    return step.run("read", scan.upper) * 2

erased, kept = (recognize.options(key=key).enqueue("x" * 1_500_000) for key in "ab")
app.drain()
app.store.erase(key="a")
try:
    erased.result()
except ResultUnavailableError:
    print(len(kept.result()))
""",
        "javascript": """
            import { App, ResultUnavailableError } from "mortarmq/tasks";
            import { s3Store } from "./s3_store.mjs";

            const app = new App({ name: "shop", store: s3Store("jobs") });
            const recognize = app.task("recognize", async ({ scan }, { step }) =>
              (await step.run("read", () => scan.toUpperCase())).repeat(2));

            const [erased, kept] = await Promise.all(
              ["a", "b"].map((key) => recognize.enqueue({ scan: "x".repeat(1_500_000) }, { key })));
            await app.drain();
            await app.store.erase({ key: "a" });
            const error = await erased.result().catch((error) => error);
            if (error instanceof ResultUnavailableError) console.log((await kept.result()).length);
        """,
    }
    shell.save(LARGE_VALUES, language)
    if language == "javascript":
        (tmp_path / "node_modules/@aws-sdk").symlink_to(f"{os.environ['CLIENT_TOOLS']}/node_modules/@aws-sdk")

    with running_s3() as s3:
        for name in [it for it in shell.variables if it.startswith("AWS_")]:
            del shell.variables[name]
        shell.variables |= s3.variables(tmp_path)
        expired = f"jobs/shop/{hashlib.sha256(b'a').hexdigest()}/expired"
        s3.versions |= {(expired, "old"): b"1", (expired, "marker"): None}
        assert shell.evaluate(language, programs[language]) == "3000000\n"

    assert [path.split("/")[:2] for path, _ in s3.versions] == [["jobs", "shop"]] * 3


@both_languages
def test_erasing_a_customer(shell, tmp_path, language):
    programs = {
        "python": """
from customers import app, export, forget

done = export.options(key="42").enqueue("ada@example.com")
app.drain()
emails = {"42": "ada@", "7": "alan@", None: ""}
jobs = [export.options(key=key, delay=3600).enqueue(email) for key, email in emails.items()]
forget("42", stop_seconds=0)
print(*(job.status()["state_name"] for job in [done, *jobs]))
""",
        "javascript": """
            import { app, exportData, forget } from "./customers.mjs";

            const jobs = [await exportData.enqueue({ email: "ada@example.com" }, { key: "42" })];
            await app.drain();
            for (const [key, email] of [["42", "ada@"], ["7", "alan@"], [undefined, ""]]) {
              jobs.push(await exportData.enqueue({ email }, { key, delayMs: 3_600_000 }));
            }
            await forget("42", 0);
            for (const job of jobs) console.log((await job.status()).state_name);
        """,
    }
    shell.save(PERSONAL_DATA, language)

    assert shell.evaluate(language, programs[language]).split() == ["done", "canceled", "delayed", "delayed"]
    left = "".join(file.read_text() for file in (tmp_path / "values").rglob("*") if file.is_file())
    assert ("ada@" in left, "alan@" in left) == (False, True)


def test_two_languages(shell):
    page = "docs/guides/two-languages.md"
    for language in PROGRAMS:
        shell.save(page, language)
    python, typescript, upload = (line.removesuffix(" &") for line in blocks(page, "sh")[0].splitlines())

    with shell.worker(python), shell.worker(typescript), Client(shell.url, token="") as client:
        assert shell.run(upload).strip() == upload.rpartition("# ")[2]
        until(lambda: client.count_jobs("docs.notify", state="done").total)
