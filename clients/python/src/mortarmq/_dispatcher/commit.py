"""Decides whether to repeat the transaction that acks a job with its output. There is no I/O here."""

from .._retry import TRANSIENT
from ..errors import MortarMQError, OutcomeUnknownError, StaleLeaseError
from .logs import JobLog
from .protocol import COMMITTED, RELEASE, Settlement


class Commit:
    def __init__(self, log: JobLog) -> None:
        self._log = log
        self._may_be_committed = False

    def settlement_after(self, error: MortarMQError) -> Settlement | None:
        """Returns `None` if the request must be repeated. Raises a refusal, unless the lease has ended."""
        if isinstance(error, TRANSIENT):
            self._may_be_committed |= isinstance(error, OutcomeUnknownError)
            self._log.warning("cannot commit a transaction, and will keep trying: %s", error.args[0])
            return None
        if not isinstance(error, StaleLeaseError):
            raise error

        if not error.acked:
            self._log.warning("lost its lease before its transaction")
            return RELEASE
        if error.committed is False or not self._may_be_committed:
            self._log.warning("has dropped the output, because it was already acked")
        return COMMITTED
