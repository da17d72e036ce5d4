"""The jobs that a task lists."""

import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from .. import views
from ..errors import NotFoundError
from ._codec import Codec
from ._registry import Registry
from .job import Job

R = TypeVar("R", covariant=True)


class ListedJob(Job[R]):
    """A job with its arguments."""

    def __init__(self, view: views.Job, registry: Registry, codec: Codec) -> None:
        super().__init__(view["id"], registry)
        self.view = view
        """The job's status when it was listed, with the `message` that holds its key and its arguments as JSON."""
        self.arguments: dict[str, Any] | None = None
        """The arguments by name, as the function gets them, but without defaults."""
        self.arguments_error: str | None = None
        """Why `arguments` is `None`."""

        if "message" not in view:
            self.arguments_error = "the message is unavailable; reading it needs the `consume` grant"
            return

        # A job from another version of the application must not hide the others.
        try:
            self.arguments = codec.decode_arguments(json.loads(base64.b64decode(view["message"]["value_base64"])))
        except (TypeError, ValueError, RecursionError) as error:
            self.arguments_error = str(error)


@contextmanager
def allow_missing_topic() -> Iterator[None]:
    """A task has no topic until its first job or worker."""
    try:
        yield
    except NotFoundError as error:
        if error.code != "UNKNOWN_TOPIC":
            raise
