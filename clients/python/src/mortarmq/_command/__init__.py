"""The worker command. Its first process is a supervisor, and each child runs the same command line again."""

import os

from .arguments import parse_arguments
from .channel import CHILD_VARIABLE
from .child import run_child
from .dev import DEV_VARIABLE, Reloader, end_with_reloader
from .supervisor import Supervisor
from .unsupervised import run_unsupervised


def main() -> int:
    arguments = parse_arguments()
    if os.name != "posix":
        return run_unsupervised(arguments)

    # A job may start a worker command of its own.
    if orders := os.environ.pop(CHILD_VARIABLE, None):
        return run_child(arguments, orders)

    if reloader := os.environ.pop(DEV_VARIABLE, None):
        end_with_reloader(int(reloader))
    elif arguments.dev:
        return Reloader().run()
    return Supervisor(arguments).run()
