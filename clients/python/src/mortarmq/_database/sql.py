"""Finds the PostgreSQL statements that begin or end a transaction. The server has no setting that forbids them."""

import re

_TOKEN = re.compile(
    r"""
    --[^\r\n]* | /\*
    | [eE]'(?:[^'\\]+|\\.|'')*+'? | '[^']*'? | "[^"]*"?
    | (\$(?:[^\W\d]\w*)?\$).*?(?:\1|\Z)
    | \w[\w$]*
    """,
    re.VERBOSE | re.DOTALL,
)
_COMMENT_EDGE = re.compile(r"/\*|\*/")
_KEYWORD = re.compile(r"\b(?:ABORT|BEGIN|COMMIT|END|ROLLBACK|TRANSACTION)\b", re.IGNORECASE)
_FUNCTION_BODY = re.compile(r"\bBEGIN\s+ATOMIC\b.*?(?:;\s*END\b|\Z)", re.IGNORECASE | re.DOTALL)
_CONTROL = re.compile(
    r"(?:^|;)\s*(ABORT|BEGIN|COMMIT|END|(?:START|PREPARE)\s+TRANSACTION|ROLLBACK(?!\s+(?:\w+\s+)?TO\b))\b",
    re.IGNORECASE,
)


def find_transaction_control(sql: str) -> str | None:
    """The keywords of the first such statement. Savepoints do not count."""
    if not _KEYWORD.search(sql):
        return None

    found = _CONTROL.search(_FUNCTION_BODY.sub(" ", _without_quotes_and_comments(sql)))
    return found[1].upper() if found else None


def _without_quotes_and_comments(sql: str) -> str:
    parts: list[str] = []
    position = 0
    while token := _TOKEN.search(sql, position):
        parts += (sql[position : token.start()], token[0] if token[0].isidentifier() else " ")
        position = _comment_end(sql, token.start()) if token[0] == "/*" else token.end()
    return "".join(parts) + sql[position:]


def _comment_end(sql: str, start: int) -> int:
    depth = 0
    for edge in _COMMENT_EDGE.finditer(sql, start):
        depth += 1 if edge[0] == "/*" else -1
        if depth == 0:
            return edge.end()
    return len(sql)
