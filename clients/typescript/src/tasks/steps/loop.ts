/** A loop whose rounds replace each other's steps, so that it can run for ever. */

import { BATCH_MAX } from "../producer.js";
import { pendingFollowUps, Refusal } from "./refusal.js";
import type { Scope } from "./saved/names.js";
import type { Run } from "./run.js";
import type { Host } from "./host.js";
import { frames } from "./stack.js";
import type { Turn } from "./turns.js";
import { awaitEnds } from "./wait.js";

/** What a round returns to end its loop. */
export class Done<Value = unknown> {
  readonly #value: Value;

  constructor(value: Value) {
    this.#value = value;
  }

  /** A method, so that the compiler takes no state for a `Done`. */
  static valueIn(done: Done): unknown {
    return done.#value;
  }
}

type Position = { state: unknown } | { done: unknown };

/** A loop that has rounds left. */
interface Start {
  state: unknown;
  turn: Turn;
}

export async function loop(
  run: Run,
  host: Host,
  name: string,
  initial: unknown,
  round: (state: unknown) => unknown,
): Promise<unknown> {
  const outer = run.scope;
  const start = await run.step<"loop", Start | { done: unknown }>(name, "loop", async (turn, saved) => {
    outer.prefixOf(name);
    if (saved && "done" in saved) return run.replay(turn, saved, { done: saved.done });
    const state = saved ? saved.state : run.saved.toJson(turn.name, initial);
    // Each round replaces the loop's value, so the steps that overtake it are saved apart.
    await run.overtakes.watchApart(turn);
    run.turns.beginLoop(turn);
    return { value: { state, turn } };
  });
  if ("done" in start) return start.done;

  try {
    return await runRounds(run, host, name, start, round);
  } finally {
    run.turns.endLoop(start.turn);
  }
}

async function runRounds(
  run: Run,
  host: Host,
  name: string,
  start: Start,
  round: (state: unknown) => unknown,
): Promise<unknown> {
  const outer = run.scope;
  const findChange = run.captures.snapshot(round);
  function check(isLast = true): Refusal | undefined {
    const variable = findChange(isLast);
    if (variable === undefined) return undefined;
    const problem = `a round of the loop "${outer.prefix}${name}" has changed "${variable}", which a resume would lose`;
    return run.fail(new Refusal(`${problem}; keep it in the loop's state, or create it inside the round`)) as Refusal;
  }

  let position: Position = { state: start.state };
  while ("state" in position) {
    const state: unknown = position.state;
    const scope = outer.open(name);
    run.roundChecks.add(check);
    const result = await scope
      .run(() => frames.awaitRoundOfLoop(() => round(state)))
      .finally(() => {
        run.roundChecks.delete(check);
        return run.turns.endRound(scope.prefix);
      });
    const refusal = check(result instanceof Done);
    if (refusal) throw refusal;
    await waitForChildren(run, host, outer, scope);

    position = await run.endRound<Position>(name, scope, (turn) => {
      if (host.followUps > 0) throw pendingFollowUps(turn.name);
      if (!(result instanceof Done)) return { state: run.saved.toJson(turn.name, result) };
      turn.extendBackTo(start.turn);
      return { done: run.saved.toJson(turn.name, Done.valueIn(result)) };
    });
  }
  return position.done;
}

/** Once its round is dropped, nothing would connect a child with its parent. */
async function waitForChildren(run: Run, host: Host, outer: Scope, scope: Scope): Promise<void> {
  const jobs = [...scope.children].map((id) => host.handleOf(id));
  for (let start = 0; start < jobs.length; start += BATCH_MAX) {
    await run.hiddenStep(`${scope.prefix}$children.${start}`, outer, async (turn) => {
      await awaitEnds(run, host, turn, jobs.slice(start, start + BATCH_MAX), Infinity);
      run.turns.remove(turn);
      return { value: undefined };
    });
  }
}
