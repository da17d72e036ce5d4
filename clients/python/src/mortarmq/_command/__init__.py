"""The worker command. Its first process is a supervisor, and each child runs the same command line again."""

import os

from .arguments import parse_arguments
from .channel import CHILD_VARIABLE
from .child import run_child
from .supervisor import Supervisor


def main() -> int:
    arguments = parse_arguments()
    # A job may start a worker command of its own.
    if orders := os.environ.pop(CHILD_VARIABLE, None):
        return run_child(arguments, orders)
    return Supervisor(arguments).run()
