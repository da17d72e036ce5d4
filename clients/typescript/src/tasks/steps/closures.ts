/** Reads the scopes around a function. JavaScript has no interface for that, but the inspector in the process does. */

import type * as Inspector from "node:inspector";
import { runInThisContext } from "node:vm";

export interface Closure {
  /** As a debugger shows it, such as `Closure (main)`, `Block` or `Module`. */
  title: string;
  /** A copy of the variables that any function captures. It has no prototype. */
  variables: Record<string, unknown>;
}

/** From the innermost, without the global one. There are none if the process has no inspector, or may not use it. */
export function scopesOf(it: unknown): Closure[] {
  return (reader ??= connect())(it);
}

let reader: typeof scopesOf | undefined;

function connect(): typeof scopesOf {
  try {
    // An `import` would fail in a build of Node.js without the inspector, and `import()` would change the order of steps.
    const { Session } = process.getBuiltinModule("node:inspector");
    const session = new Session();
    session.connect();
    return readerOf(session);
  } catch {
    return () => [];
  }
}

function readerOf(session: Inspector.Session): typeof scopesOf {
  /** A session in its own thread answers before `post` returns. */
  function post(method: string, parameters: object): unknown {
    let answer: { error: Error | null; result: unknown } | undefined;
    session.post(method, parameters, (error, result) => (answer = { error, result }));
    if (!answer || answer.error) throw answer?.error ?? new Error("the inspector has not answered");
    return answer.result;
  }
  const idOf = (answer: unknown): unknown => (answer as Inspector.Runtime.EvaluateReturnType).result.objectId;

  // Values pass to and from the inspector through this box. A test runner can have a `globalThis` of its own.
  const box = runInThisContext(`${BOX} = {}`) as { value?: unknown };
  const boxId = idOf(post("Runtime.evaluate", { expression: BOX }));
  runInThisContext(`delete ${BOX}`);
  const callOnBox = (functionDeclaration: string, ...values: object[]): unknown =>
    post("Runtime.callFunctionOn", { objectId: boxId, functionDeclaration, arguments: values, objectGroup: GROUP });

  return (it) => {
    try {
      box.value = it;
      const objectId = idOf(callOnBox("function () { return this.value; }"));
      const properties = post("Runtime.getProperties", { objectId, ownProperties: true });
      const { internalProperties = [] } = properties as Inspector.Runtime.GetPropertiesReturnType;
      const list = internalProperties.find(({ name }) => name === "[[Scopes]]")?.value;
      if (!list) return [];

      callOnBox("function (value) { this.value = value; }", { objectId: list.objectId });
      return Array.from(box.value as ArrayLike<{ description: string; object: Closure["variables"] }>)
        .filter(({ description }) => description !== "Global")
        .map(({ description, object }) => ({ title: description, variables: object }));
    } finally {
      box.value = undefined;
      post("Runtime.releaseObjectGroup", { objectGroup: GROUP });
    }
  };
}

const BOX = 'globalThis[Symbol.for("mortarmq.box")]';
const GROUP = "mortarmq";
