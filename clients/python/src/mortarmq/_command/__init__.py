"""The worker command. Its first process is a supervisor, and each child runs the same command line again."""

import os

from .arguments import parse_arguments
from .channel import CHILD_VARIABLE
from .child import run_child, run_unsupervised
from .supervisor import Supervisor


def main() -> int:
    arguments = parse_arguments()
    if os.name != "posix":
        return run_unsupervised(arguments)

    # A job may start a worker command of its own.
    if orders := os.environ.pop(CHILD_VARIABLE, None):
        return run_child(arguments, orders)
    return Supervisor(arguments).run()
