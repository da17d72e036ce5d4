/** Finds the PostgreSQL statements that begin or end a transaction. The server has no setting that forbids them. */

/** The keywords of the first such statement. Savepoints do not count. */
export function findTransactionControl(sql: string): string | undefined {
  if (!KEYWORD.test(sql)) return undefined;

  return CONTROL.exec(withoutQuotesAndComments(sql).replace(FUNCTION_BODY, " "))?.[1]?.toUpperCase();
}

function withoutQuotesAndComments(sql: string): string {
  let code = "";
  for (let position = 0; ;) {
    TOKEN.lastIndex = position;
    const token = TOKEN.exec(sql);
    if (!token) return code + sql.slice(position);

    code += sql.slice(position, token.index) + (/^\w+$/.test(token[0]) ? token[0] : " ");
    position = token[0] === "/*" ? commentEnd(sql, token.index) : TOKEN.lastIndex;
  }
}

function commentEnd(sql: string, start: number): number {
  let depth = 0;
  for (const edge of sql.slice(start).matchAll(/\/\*|\*\//g)) {
    depth += edge[0] === "/*" ? 1 : -1;
    if (depth === 0) return start + edge.index + 2;
  }
  return sql.length;
}

/** A comment, a string with escapes, a plain string, a quoted name, a dollar-quoted string, or a word. */
const TOKEN =
  /--[^\r\n]*|\/\*|[eE]'(?:[^'\\]+|\\.|'')*'?|'[^']*'?|"[^"]*"?|(\$(?!\d)[\w\x80-\uffff]*\$).*?(?:\1|$)|[\w\x80-\uffff][\w$\x80-\uffff]*/gs;
const KEYWORD = /\b(?:ABORT|BEGIN|COMMIT|END|ROLLBACK|TRANSACTION)\b/i;
const FUNCTION_BODY = /\bBEGIN\s+ATOMIC\b.*?(?:;\s*END\b|$)/gis;
const CONTROL = /(?:^|;)\s*(ABORT|BEGIN|COMMIT|END|(?:START|PREPARE)\s+TRANSACTION|ROLLBACK(?!\s+(?:\w+\s+)?TO\b))\b/i;
