/** Guesses from the source of a function what it does to a variable. */

export interface Mention {
  name: string;
  /** The source of the function that captures the variable, without comments and strings. */
  code: string;
}

export function sourceOf(it: unknown): string {
  return Function.prototype.toString.call(it);
}

/** Removes comments and strings, except the expressions in a template. */
export function codeOf(source: string): string {
  return source.replace(COMMENT_OR_STRING, (text) =>
    text.startsWith("`")
      ? ` ${
          text
            .match(/(?<=\$)\{[^}]*/g)
            ?.join(";")
            .replaceAll("{", "(") ?? ""
        } `
      : " ",
  );
}

/** A scope also has the variables that only other functions use. This omits the names of properties. */
export function namesIn(code: string): Set<string> {
  const withoutProperties = code.replace(/(?<!\.)\.\s*[\p{IDC}$]+|(?<=[{,]\s*)[\p{IDC}$]+\s*:/gu, " ");
  return new Set(withoutProperties.match(WORD));
}

/** The names of the members that it reads of a variable. */
export function membersIn(code: string, variable: string): string[] {
  return code.match(new RegExp(String.raw`(?<=${wordOf(variable)}\??\.)[\w$]+`, "g")) ?? [];
}

/** As `this.total`. An assignment with `??=` or `||=` only fills a cache. */
export function fieldsSetIn(code: string): string[] {
  return code.match(/\bthis\.#?[\w$]+(?=\s*([-+*/]?=(?![=>])|\+\+|--|\.push\())/g) ?? [];
}

/** Spares most loops a call of the inspector in each round. */
export function mayAssign({ name, code }: Mention): boolean {
  const word = wordOf(name);
  const assignment = String.raw`${word}\s*([-+*/%&|^?]*|<<|>>>?|[\w\s,.:]*[\]}][\s\]}]*)=(?![=>])`;
  return new RegExp(String.raw`${assignment}|${word}\s*(\+\+|--|of\b|in\b)|(\+\+|--)\s*${word}`).test(code);
}

export function mayAssignMember({ name, code }: Mention): boolean {
  const target = pathFrom(name);
  return new RegExp(String.raw`${target}\s*${ASSIGNS}|(\+\+|--|\bdelete |Object\.assign\()\s*${target}`).test(code);
}

/** Whether the function calls a method such as `push` on it, or may assign to its elements in a loop. */
export function mayMutate({ name, code }: Mention): boolean {
  const target = pathFrom(name);
  const loop = String.raw`(\bof ${target}|${target}\.forEach\()[^]*[.\[][\w$]+\]?\s*${ASSIGNS}`;
  return new RegExp(String.raw`${target}\s*\??\.(${MUTATORS})\(|${loop}`).test(code);
}

/** A `read` at a given position does not. */
export function mayAdvance({ name, code }: Mention): boolean {
  const call = String.raw`(next|take|update)\(|read\((?!([^,;]*,){3}|[^;]*\bposition\b)`;
  return new RegExp(String.raw`${wordOf(name)}\.(${call})`).test(code);
}

/** Whether the function passes it or a member as an argument, or calls a method of it. */
export function mayHandOn({ name, code }: Mention): boolean {
  const target = pathFrom(name);
  return new RegExp(String.raw`[\w$)]\([^]*${target}\s*[,)}\]]|${target}\s*\??\.[\w$]+\(`).test(code);
}

/** The code in a variable's scope that can run after an inner function. That includes a loop within this scope. */
export function codeAfter(inner: string, variable: string, outer: string): string {
  const start = outer.indexOf(inner);
  if (start < 0) return "";
  const before = codeOf(outer.slice(0, start));
  // The step's value replaces the variable.
  if (new RegExp(String.raw`${wordOf(variable)}\s*=\s*await\b[^;{}\n]*\([^;{}]*$`).test(before)) return "";

  const pattern = String.raw`(\b(const|let|var)\b[^;=]*|(?<parameter>\([^()]*(?=[^()]*\)\s*(=>|\{))))${wordOf(variable)}`;
  const declaration = [...before.matchAll(new RegExp(pattern, "g"))].at(-1);
  const between = before.slice(declaration?.index);
  const isRepeated = /.\b(for|while)\b|\.map\(/s.test(between);

  const after = codeOf(outer.slice(isRepeated ? start : start + inner.length)).replace(CLOSING, "");
  let depth = between.split("{").length - between.split("}").length - Number(!!declaration?.groups?.parameter);
  const end = after.matchAll(/[{}]/g).find(([brace]) => (depth += brace === "{" ? 1 : -1) < 0);
  return after.slice(0, end?.index);
}

/** Matches a variable with any members after it, as in `state.rows[0]`. */
function pathFrom(name: string): string {
  return String.raw`(?<!\.)${wordOf(name)}(\s*(\??\.[\w$]+|\[[^\]\n]*\]+))*`;
}

/** Whether the function seems to have a variable or parameter of its own with that name. */
export function mayBeShadowed({ name, code }: Mention): boolean {
  const word = wordOf(name);
  const declaration = String.raw`\b(const|let|var)\b\s*([[{][\w\s,.:[{]*)?${word}`;
  const parameter = String.raw`${word}(\s*|[\w\s,.:\]}]*\)\s*)=>|(?<![.\w])(function|catch)\b[\w\s*]*\([^)]*${word}`;
  return new RegExp(`${declaration}|${parameter}`).test(code);
}

export function wordOf(name: string): string {
  return String.raw`(?<![\w$])${RegExp.escape(name)}(?![\w$])`;
}

export const WORD = /[\p{IDS}$_][\p{IDC}$]*/gu;
const COMMENT_OR_STRING = /\/\/.*|\/\*[^]*?\*\/|"(\\.|[^"\\\n])*"|'(\\.|[^'\\\n])*'|`(\\[^]|[^`\\])*`/g;
const CLOSING = /[\w$]+\??\.(close|destroy)\(/g;
const MUTATORS = "push|unshift|splice|add|set|pop|shift|delete|clear|sort|reverse|fill";
const ASSIGNS = String.raw`([-+*/%&|^?]*=(?![=>])|\+\+|--)`;
