"""The main fields of the broker's responses, under the names that the HTTP API gives them."""

from typing import Any, Literal, NotRequired, TypedDict

Preset = Literal["standard", "simple", "jobs", "amqp"]
Source = Literal["group", "topic", "cluster", "preset", "stored"]
"""Where a setting's value comes from."""


class TopicSummary(TypedDict):
    name: str
    partitions: int
    created_at: int
    retention_ms: int
    owner: NotRequired[str]
    max_priority: NotRequired[int]


class PartitionStats(TypedDict):
    index: int
    first_seq: int
    last_seq: int
    depth: int
    size_bytes: int


class Terms(TypedDict, total=False):
    """The options of a task that only its producers apply."""

    unique: bool
    debounce_ms: int
    defaults: dict[str, str]
    """The digests of the defaults, which a derived key has in place of omitted arguments."""


class Topic(TopicSummary):
    settings: dict[str, Any]
    sources: dict[str, Source]
    total_backoff_ms: NotRequired[int]
    """The most that a failing message waits in all backoffs. Absent if attempts are unlimited."""
    preset: Preset
    unread: NotRequired[int]
    """The messages that wait for the topic's first group, if there are any."""
    schema_version: int
    partition_stats: list[PartitionStats]
    terms: NotRequired[Terms]
    """Absent until a worker has declared the topic's task."""


class Counters(TypedDict):
    """`produced = delivered + dropped + dlq + depth` in every response."""

    group: str
    produced: int
    delivered: int
    dropped: int
    dlq: int
    depth: int


class Wait(TypedDict):
    """Why messages are not being delivered."""

    reason: str
    blocking: bool
    """Whether a limit or a fault holds them back."""
    partition: int
    sequence: NotRequired[int]
    detail: str
    remedy: NotRequired[str]


class Group(Counters):
    in_flight: int
    scheduled: int
    dropped_by: dict[str, int]
    retries_by: dict[str, int]
    settings: dict[str, Any]
    sources: dict[str, Source]
    total_backoff_ms: NotRequired[int]
    """The most that a failing message waits in all backoffs. Absent if attempts are unlimited."""
    waiting: NotRequired[list[Wait]]
    paused: NotRequired[bool]
    resumes_in_ms: NotRequired[int]
    """Present during a pause that has a duration."""
    consumers: NotRequired[int]


JobState = Literal["pending", "scheduled", "leased", "unreadable", "acked", "dead", "canceled", "dropped", "settled"]
JobStateName = Literal[
    "pending", "delayed", "retrying", "running", "unreadable", "done", "dead", "canceled", "dropped", "ended"
]


class Successor(TypedDict):
    id: str
    partition: int
    offset: int
    sequence: int


class MessageLocation(TypedDict):
    topic: str
    partition: int
    sequence: int


class JobMessage(TypedDict):
    """The message of a listed job."""

    payload: Any
    """The value if it is JSON, and otherwise its text."""
    payload_encoding: NotRequired[Literal["base64"]]
    value_base64: str
    """The exact bytes of the value."""
    key: NotRequired[str]
    key_encoding: NotRequired[Literal["base64"]]
    headers: NotRequired[list[dict[str, str]]]
    """Each has a `name` and a `value`."""
    priority: NotRequired[int]
    timestamp_ms: int
    commit_index: int


class CanceledChildren(TypedDict):
    canceled: int
    left: int
    """The unfinished ones that were not canceled, such as those that are running."""


class Job(TypedDict):
    """One message in one group."""

    id: str
    topic: str
    group: str
    partition: int
    sequence: int
    state: JobState
    """Prefer `state_name`, which also tells a retry from a delay."""
    state_name: JobStateName
    """The state as the console and the manual name it."""
    due_at_ms: int | None
    due_in_ms: int | None
    started_at_ms: NotRequired[int]
    """When its running or last attempt started."""
    running_ms: NotRequired[int]
    ended_at_ms: NotRequired[int]
    attempts: int
    last_error: str | None
    cause: str | None
    """Why it was dropped or dead-lettered."""
    superseded_by: NotRequired[Successor | None]
    """The later job of its key, if `cause` is "superseded". That job may be superseded too."""
    dead_letter: NotRequired[MessageLocation]
    purged: NotRequired[bool]
    """Set if it is dead, and can no longer be retried."""
    reason: str | None
    """Why it waits."""
    waiting: NotRequired[Wait]
    result: NotRequired[Any]
    """The value of its ack. Absent unless it is acked, and the credentials may produce or consume."""
    result_error: NotRequired[str | None]
    """Why its worker could not store the result."""
    message: NotRequired[JobMessage]
    """Present only in a list, if the credentials may consume."""
    children: NotRequired[CanceledChildren]
    """Present only in the response to a cancel with `children`."""


JobFilter = Literal["pending", "delayed", "retrying", "running", "dead"]


class JobChange(TypedDict):
    """The outcome for one job of a batch."""

    id: str
    status: int
    """The HTTP status that a request for this job alone would have had. 200 is success."""
    job: NotRequired[Job]
    error: NotRequired[str]
    code: NotRequired[str]
    outcome: NotRequired[Literal["refused", "unknown"]]


class Skipped(TypedDict):
    """Jobs that a search could not examine."""

    reason: str
    topic: NotRequired[str]
    count: NotRequired[int]


class Schedule(TypedDict):
    topic: str
    name: str
    cron: str | None
    time_zone: str | None
    interval_ms: int | None
    next_at_ms: int
    last_at_ms: int | None
    last_id: str | None
    """The id of the last job that it has published."""
    paused: bool
    published: int
    missed: int
    blocked: str | None
    """Why it cannot publish now."""
    message: NotRequired[dict[str, Any]]


ExchangeType = Literal["direct", "fanout", "topic", "headers"]


class ExchangeCounters(TypedDict):
    """`received = routed + unroutable + rejected` in every response."""

    bindings: int
    received: int
    routed: int
    unroutable: int
    rejected: int
    copies: int


class Exchange(ExchangeCounters):
    name: str
    type: ExchangeType
    alternate: str | None
    internal: bool
    auto_delete: bool
    delay_header: str | None
    owner: str | None


class HeaderMatch(TypedDict):
    mode: NotRequired[Literal["all", "any"]]
    headers: dict[str, str | None]
    """`None` matches any value."""


class Binding(TypedDict):
    topic: NotRequired[str]
    exchange: NotRequired[str]
    key: str
    match: NotRequired[HeaderMatch]


class ExchangeBalance(ExchangeCounters):
    exchange: str


class GroupBalance(Counters):
    topic: str


class LinkBalance(TypedDict):
    """`enqueued = copied + dropped + lag` in every response."""

    parent: str
    child: str
    enqueued: int
    copied: int
    dropped: int
    lag: int


class Balance(TypedDict):
    commit_index: int
    paths: list[GroupBalance]
    links: list[LinkBalance]
    exchanges: NotRequired[list[ExchangeBalance]]
    stale: NotRequired[bool]
    """Set if the node knows no leader, and responded from its own state."""


class TraceEvent(TypedDict):
    time_ms: int
    path: str
    stage: str
    delivery_id: int | None
    attempt: int | None
    cause: str | None
    detail: str


class Standing(TypedDict):
    path: str
    standing: str
    state_name: str
    """As that of a job. Prefer it to `standing`."""
    waiting: NotRequired[Wait]


class Trace(TypedDict):
    events: list[TraceEvent]
    standing: list[Standing]
    """The state of the message in each group."""


class Dropped(TypedDict):
    dropped: int


class Moved(Dropped):
    replayed: int


class DeadLetterCounts(TypedDict):
    matched: int
    done: int
    refused: dict[str, int]
    """The dead letters that remain, by reason."""
