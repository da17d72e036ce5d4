/** The rules that all steps of one run follow: which may begin, what is saved before they do, and when the run ends. */

import { getEventListeners } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";

import { RELEASE, type Settlement } from "../../dispatcher/protocol.js";
import { Captures } from "./captures.js";
import { checkReplay, Cursors } from "./cursors.js";
import { enclosure, runningStepOf } from "./enclosure.js";
import { restoreError } from "./saved/errors.js";
import { currentBranch, errorForm, Failures, unrestorable, type Unsaved } from "./failures.js";
import type { Host } from "./host.js";
import { Output } from "./output.js";
import { Overtakes } from "./overtakes.js";
import { Reporter } from "./progress.js";
import { follow, watchForRace } from "./races.js";
import { pendingFollowUps, Refusal } from "./refusal.js";
import { hiddenName, Scope } from "./saved/names.js";
import { SavedValues, type Digests, type Form, type Forms } from "./saved/index.js";
import type { SaveOptions } from "./saved/pending.js";
import { Skips } from "./skips.js";
import { findConflict, suspensionOf } from "./suspension.js";
import { hasTransaction } from "./transactions.js";
import { Turns, type Pause, type Turn } from "./turns.js";
import { Writes } from "./writes.js";

/** What the function gets from a step, and what must be saved if it goes on after that. */
export type Ending = ({ value: unknown } | { error: unknown }) & { unsaved?: Unsaved };

/** The new value of a step, and the form in which it is saved. */
export interface Result extends SaveOptions {
  form: Form;
  value: unknown;
  /** Set if only its order may be left to save. */
  isSaved?: boolean;
}

/** What a replay of a `run` step must check. */
export interface Checks {
  /** Identifies its inputs, if it is called between the `load` and the `save` of a cursor. */
  digests?: Digests;
  /** Its function. */
  action?: object;
}

type StepKind = Exclude<keyof Forms, "error" | "open">;
export type Perform<Kind extends StepKind> = (turn: Turn, saved: Forms[Kind] | undefined) => Promise<Ending>;

export class Run {
  readonly saved: SavedValues;
  readonly reporter: Reporter;
  readonly output: Output;
  readonly turns = new Turns(this.#handlePauses.bind(this));
  readonly overtakes: Overtakes;
  /** The checks of the loops that are in a round. Each makes the job dead if a resume would lose something. */
  readonly roundChecks = new Set<() => unknown>();
  readonly #host: Host;
  /** Identifies this run's steps in `enclosure`. */
  readonly #owner: object;
  readonly #failures = new Failures();
  readonly #cursors = new Cursors();
  readonly #root = new Scope();
  readonly #skips: Skips;
  /** The number of steps that are doing their work. */
  #performing = 0;
  #longestMs = 0;
  #captures: Captures | undefined;
  /** The last save of something that has decided the path. No step may act on what a later run might not see. */
  #deciding: Promise<void> | undefined;
  /** A refusal, or an error of the broker. It ends the attempt even if the function catches it. */
  #fault: { error: unknown } | undefined;
  #suspension: Settlement | undefined;
  #isFinishing = false;
  #hasThrown = false;

  constructor(host: Host, owner: object) {
    this.#host = host;
    this.#owner = owner;
    this.saved = new SavedValues(host);
    this.#skips = new Skips(this.saved, this.#root);
    this.reporter = new Reporter(this.saved);
    this.output = new Output(this.saved, host);
    this.overtakes = new Overtakes(this.saved, this.turns);
  }

  /** That of the calling code. */
  get scope(): Scope {
    return this.#root.current;
  }

  get functions(): readonly object[] {
    return this.#host.functions;
  }

  get captures(): Captures {
    return (this.#captures ??= Captures.of(this.#host.functions));
  }

  /** Whether a step would repeat if the run ended now. While it finishes, a step's rejection may await its settlement. */
  readonly hasUnsavedWork = (): boolean =>
    this.#isFinishing || this.output.isDraining || this.turns.hasOpenSteps || this.#failures.hasUnsavedError;

  /** Calls `perform` with the step's saved form, if it has one. That ends the turn through another method here. */
  step<Kind extends StepKind, T>(name: string, kind: Kind, perform: Perform<Kind>, checks?: Checks): Promise<T> {
    const { scope } = this;
    if (!this.#mayCall(name, scope)) return forever();
    return this.#step(() => this.#claim(name, "step"), scope, kind, perform, checks);
  }

  checksOf(action: object): Checks {
    const digests =
      this.#cursors.unsaved.size > 0 ? this.#cursors.digestsOf(this.captures.inputsOf(action)) : undefined;
    return { digests, action };
  }

  /** Checks the input of a start against the cursors. The broker saves its value, so the digests have a name of their own. */
  async compareInput(step: string, input: unknown, isSaved: boolean): Promise<void> {
    if (this.#cursors.unsaved.size === 0) return;
    const name = hiddenName(step, "input");
    const digests = this.#cursors.digestsOf([["input", input]]);
    await this.saved.fetch(name);

    const earlier = this.saved.get(name) as Digests | undefined;
    if (!isSaved) this.saved.set(name, digests);
    else if (earlier) checkReplay(step, earlier, digests);
  }

  /** Returns the promise of a `run` that has just been called. */
  watchRun<T>(name: string, promise: Promise<T>): Promise<T> {
    const { prefix } = this.scope;
    let awaits = 0;
    return follow(promise, () => {
      if (awaits++ > 0) this.turns.awaitAgain(prefix + name);
    });
  }

  /** Returns the promise of a sleep or wait that has just been called. */
  watchPause<T>(name: string, promise: Promise<T>): Promise<T> {
    const { prefix } = this.scope;
    const onRace = (): void => {
      // A race against the job's signal loses nothing at a suspension. The first listener is that of the requests.
      if (getEventListeners(this.#host.job.signal, "abort").length <= 1) this.turns.markRaced(prefix + name);
    };
    return watchForRace(promise, onRace);
  }

  /** A wait that the function has not asked for, and that has no value. */
  hiddenStep(name: string, scope: Scope, perform: Perform<"wait">): Promise<void> {
    return this.#mayCall(name, scope) ? this.#step(() => name, scope, "wait", perform) : forever();
  }

  /** Saves the position of a loop in place of the steps of its round, and returns it. */
  async endRound<T extends object>(loop: string, round: Scope, encode: (turn: Turn) => T): Promise<T> {
    const { scope } = this;
    if (!this.#mayCall(loop, scope)) return forever();
    this.#failures.forget(round.prefix);

    const name = scope.prefix + loop;
    const position = await this.#step<"loop", T>(
      () => name,
      scope,
      "loop",
      (turn) => {
        const value = encode(turn);
        this.reporter.release();
        this.turns.start(turn, turn.saved);
        return this.complete(turn, { form: { $step: "loop", ...value }, value, drop: round.prefix });
      },
    );

    if ("done" in position || !this.#host.isOutOfTime(Infinity)) return position;
    this.#suspend(RELEASE);
    return forever();
  }

  async #step<Kind extends StepKind, T>(
    claim: () => string,
    scope: Scope,
    kind: Kind,
    perform: Perform<Kind>,
    { digests, action }: Checks = {},
  ): Promise<T> {
    let turn, ending;
    try {
      const name = claim();
      const call = kind === "sleep" || scope.prefix ? undefined : this.#skips.currentCall();
      turn = this.turns.open(name, scope.prefix);
      if (!(await this.#begin(name, turn.hasOvertaken))) return await this.#abandon(turn);

      const saved = this.saved.find<keyof Forms>(name, kind, "error", "open");
      if (saved?.$step === "open") turn.saved = await this.overtakes.resolve(saved.order);
      const found = saved?.$step === "open" ? undefined : saved && (await this.saved.unpack(name, saved));
      if (digests && found?.digests) checkReplay(name, found.digests, digests);
      if (call !== undefined) this.#skips.begin(name, call, found === undefined);
      if (kind === "wait") await this.#reachWait(name, found !== undefined);
      else if (found) this.reporter.skip(name);
      // The first round of a loop can have saved steps.
      else if (kind !== "loop") this.reporter.release();

      ending = await (found?.$step === "error"
        ? this.#replayError(turn, found)
        : perform(turn, found as Forms[Kind] | undefined));
      if (action && found?.wrote) Writes.of(action, this)?.checkReplay(name, found.wrote);
    } catch (error) {
      if (turn) this.turns.remove(turn);
      throw this.fail(error);
    }

    if (ending.unsaved) this.#failures.add(ending.unsaved);
    if ("error" in ending) throw ending.error;
    return ending.value as T;
  }

  async replay(turn: Turn, saved: Form, value: unknown): Promise<Ending> {
    turn.onOvertaken = undefined;
    await this.turns.replay(turn, saved.order);
    return { value };
  }

  /**
   * Does the work of a step that is not saved. Its error is the function's to handle.
   *
   * @param work Returns a settlement if the job must be suspended first.
   */
  async perform(
    turn: Turn,
    work: () => Promise<Result | Settlement>,
    { digests, action }: Checks = {},
  ): Promise<Ending> {
    if (this.#host.isOutOfTime(this.#longestMs)) this.#suspend(RELEASE);
    if (this.#suspension) return this.#abandon(turn);
    this.turns.start(turn, turn.saved);
    if (this.#skips.isUnflushed) await this.#skips.flush();

    const writes = action && Writes.of(action, this);
    const annotate = (form: Form): Form => this.#cursors.addTo(writes?.addTo(form) ?? form, digests);
    const startedAt = performance.now();
    let result;
    this.#performing++;
    try {
      result = await work();
    } catch (error) {
      this.#host.throwIfStopped();
      if (error instanceof Refusal) throw error;
      const form = errorForm(turn.name, error, annotate);
      return { error, unsaved: await this.defer(turn, form, [error]) };
    } finally {
      this.#performing--;
    }
    this.#longestMs = Math.max(this.#longestMs, performance.now() - startedAt);
    if ("action" in result) {
      this.#suspend(result);
      return this.#abandon(turn);
    }

    // The step's function may have begun a transaction on a provided connection.
    this.#checkNoTransaction(turn.name, undefined);
    return this.complete(turn, { ...result, form: annotate(result.form) });
  }

  /** Saves a new value, and then lets the function have it. */
  async complete(turn: Turn, { form, value, isSaved = false, ...options }: Result): Promise<Ending> {
    await this.turns.end(turn);
    turn.onOvertaken = () => {
      this.saved.setForm(turn.name, { ...form, order: turn.order });
    };
    if (turn.overlaps || !isSaved) {
      this.saved.setForm(turn.name, { ...form, order: turn.order }, options);
      await this.saved.flush();
    } else {
      this.turns.keepUnordered(turn, (order) => {
        this.saved.setForm(turn.name, { ...form, order });
      });
    }

    await this.turns.handOver(turn);
    return { value };
  }

  /**
   * As `complete`, for a value whose save depends on whether it has won its race. That save begins when the function
   * gets the value, and precedes the next step.
   */
  async consume(turn: Turn, form: Form, value: unknown, optionsOf: () => SaveOptions): Promise<Ending> {
    const { scope } = this;
    await this.turns.end(turn);
    await this.turns.handOver(turn);
    if (scope.hasEnded) return forever();

    this.saved.setForm(turn.name, { ...form, order: turn.order }, optionsOf());
    this.#deciding = this.saved.flush();
    this.#deciding.catch((error: unknown) => this.fail(error));
    return { value };
  }

  /**
   * Lets the function have an error or the outcomes of a wait, which are saved only when it goes past them.
   *
   * @param form The saved form, or else a function that creates it.
   */
  async defer(
    turn: Turn,
    form: Form | (() => Form),
    errors: unknown[],
    permanent?: unknown[],
  ): Promise<Unsaved | undefined> {
    const { name } = turn;
    const isNew = typeof form === "function";
    if (isNew) {
      await this.turns.end(turn);
      await this.turns.handOver(turn);
      turn.onDeferred?.();
    } else {
      await this.turns.replay(turn, form.order);
    }
    if (!isNew && !form.tentative) {
      this.#failures.addPassed(name, errors);
      return undefined;
    }

    const order = isNew ? turn.order : form.order;
    const save = (isTentative: boolean): void => {
      this.saved.setForm(name, { ...(isNew ? form() : form), order, tentative: isTentative || undefined });
    };
    return { name, errors, permanent, save, isOrdered: order !== undefined, isTentative: !isNew };
  }

  async save(given: string, encode: (name: string) => unknown): Promise<void> {
    const { scope } = this;
    if (!this.#mayCall(given, scope)) return forever();
    const running = runningStepOf(this.#owner);
    const isInsideStep = running !== undefined;

    const isSaved = await this.#whileBusy(async () => {
      const name = this.#claim(given, "save");
      if (scope.prefix) {
        const remedy = "keep it in the loop's state, or in that of a nested loop";
        throw new Refusal(`"${given}" cannot be saved in a round of a loop, whose end would drop it; ${remedy}`);
      }
      if (running) this.output.noteCursor(running);
      if (this.#host.followUps > 0) throw pendingFollowUps(name);
      const value = encode(name);
      await this.#skips.read();
      if (isInsideStep) await this.saved.fetch(name);
      else if (!(await this.#begin(name, false)) || scope.hasEnded) return false;

      this.saved.find(name, "value");
      this.reporter.release();
      this.#cursors.unsaved.delete(name);
      this.#skips.save(isInsideStep ? undefined : name);
      this.saved.setForm(name, { $step: "value", value });
      await this.saved.flush();
      return true;
    });

    if (isInsideStep || (isSaved && !(this.#skips.mayEndPage && this.#host.isOutOfTime(this.#longestMs)))) return;
    if (isSaved) this.#suspend(RELEASE);
    return forever();
  }

  async load(given: string): Promise<unknown> {
    const { scope } = this;
    if (!this.#mayCall(given, scope)) return forever();

    return this.#whileBusy(async () => {
      // No round can save a value, so it has no prefix.
      const name = scope.resolve(given).slice(scope.prefix.length);
      await this.saved.fetch(name);
      await this.#skips.read();
      const found = this.saved.find(name, "value");
      const saved = found && (await this.turns.whileLoading(this.saved.unpack(name, found)));
      if (saved) this.reporter.skip(name);
      if (!runningStepOf(this.#owner)) this.#cursors.load(name, saved?.value);
      return saved?.value;
    });
  }

  /** Records an error that the attempt must end with, and returns it. */
  fail(error: unknown): unknown {
    this.#fault ??= { error };
    return error;
  }

  explain(error: unknown): unknown {
    this.#hasThrown = true;
    const { failure, tentative } = this.#failures.leave(error);
    for (const { name, open } of tentative) this.saved.setForm(name, open ?? { $step: "open" });
    return failure;
  }

  /**
   * Waits for the running steps, and stores what is pending.
   *
   * @returns The settlement of the job, if a step has suspended it.
   * @throws A refusal, or a step's error from the broker.
   */
  async finish(): Promise<Settlement | undefined> {
    this.#isFinishing = true;
    try {
      await this.turns.close();
      // The resume does not repeat a change in the function of a step.
      if (this.#suspension) for (const check of this.roundChecks) check();
      else if (!this.#hasThrown && !this.#host.job.signal.aborted) this.#checkSkips();
      this.reporter.close();
      const closing = this.saved.flush();
      // Without a suspension, nothing depends on what is pending.
      await (this.#suspension ? closing : atMost(LAST_SAVE_MS, closing));
    } finally {
      this.#isFinishing = false;
    }

    if (this.#fault) throw this.#fault.error;
    return this.#suspension;
  }

  #checkSkips(): void {
    const refusal = this.#skips.findRefusal();
    if (refusal) this.fail(refusal);
  }

  /** Returns false if the job is suspended, or the round has ended. The function of a running step goes on until it has finished. */
  #mayCall(name: unknown, scope: Scope): boolean {
    if (typeof name !== "string") throw new TypeError("the first argument of a step must be its name");
    const isInsideStep = runningStepOf(this.#owner) !== undefined && this.#performing > 0;
    if ((this.#suspension || scope.hasEnded) && !isInsideStep) return false;

    this.#host.throwIfStopped();
    if (!this.#host.isInFunction && !isInsideStep) {
      throw new Error("steps work only while the task's function runs, and not in middleware; is an `await` missing?");
    }
    const refusal = this.output.noteStep();
    if (refusal) this.fail(refusal);
    if (this.#fault) throw this.#fault.error;
    return true;
  }

  /** Returns the name under which the step is saved. */
  #claim(given: string, use: "step" | "save"): string {
    const { scope } = this;
    const name = scope.resolve(given);
    const running = runningStepOf(this.#owner);
    if (running && use === "step") {
      throw new Refusal(`the step "${name}" is inside the function of the step "${running.name}"; move it out`);
    }
    if (enclosure.getStore() === "idempotent") {
      const remedy = "call that function inside a step";
      throw new Refusal(
        `the step "${name}" is inside an idempotent function, whose rollback would not undo it; ${remedy}`,
      );
    }
    this.#checkNoTransaction(name, running?.job);

    scope.claim(name, use);
    return name;
  }

  /** @param own The job with the values of the middleware of the step that is calling. */
  #checkNoTransaction(name: string, own: object | undefined): void {
    // A direct call saves nothing, and its transaction is usually that of a test.
    if (!this.#host.leaveFunction || !hasTransaction(own ?? this.#host.job)) return;
    const remedy = own ? "return the value from the step" : "open the transaction inside the step's function";
    throw new Refusal(`the step "${name}" is inside a transaction, whose rollback would not undo its save; ${remedy}`);
  }

  /** Stores what a step goes past, and reads its value. Returns false if the function has ended meanwhile. */
  async #begin(name: string, hasOvertaken: boolean): Promise<boolean> {
    let branch: string[] = [];
    if (this.#failures.hasUnsavedError) {
      branch = currentBranch();
      // The error may be on its way out of the function, as through `Promise.all`.
      await nextTurn();
      if (!this.#host.isInFunction) return false;
      // The trace ends early at a promise that a function has only just returned.
      const later = currentBranch();
      if (branch[0] === undefined || later.includes(branch[0], 1)) branch = later;
    }

    if (this.#failures.pass(branch) || hasOvertaken) this.#deciding = this.saved.flush();
    await Promise.all([this.saved.fetch(name), this.#deciding]);
    this.#host.throwIfStopped();
    await this.#host.confirmLease?.();
    return true;
  }

  /** A wait that has suspended the job before has only the time of its beginning. */
  async #reachWait(name: string, isSaved: boolean): Promise<void> {
    const since = hiddenName(name, "since");
    if (!isSaved) await this.saved.fetch(since);
    if (isSaved || this.saved.get(since) !== undefined) this.reporter.skip(name, since);
    else this.reporter.release();
  }

  async #replayError(turn: Turn, saved: Forms["error"]): Promise<Ending> {
    const error = restoreError(saved, (attribute) => {
      throw this.fail(unrestorable(turn.name, `its ${attribute} has no JSON form, or is too large`));
    });
    return { error, unsaved: await this.defer(turn, saved, [error]) };
  }

  async #whileBusy<T>(action: () => Promise<T>): Promise<T> {
    try {
      return await this.turns.whileBusy(action);
    } catch (error) {
      throw this.fail(error);
    }
  }

  #abandon(turn: Turn): Promise<never> {
    this.turns.remove(turn);
    return forever();
  }

  /** Suspends the job, unless the pause that ends first is skipped. */
  #handlePauses(pauses: Pause[], awaited: Turn[], first: Pause): void {
    const conflict = findConflict(awaited, first, pauses);
    if (conflict) this.fail(conflict);
    if (first.isSkipped) return;

    this.#suspension ??= suspensionOf(pauses);
    this.#host.leaveFunction?.();
  }

  #suspend(settlement: Settlement): void {
    this.#suspension ??= settlement;
    // The further turn lets the failure of a running step reach the function, and so fail the attempt.
    void this.turns
      .untilIdle()
      .then(() => nextTurn())
      .then(this.#host.leaveFunction);
  }
}

/** Nothing refers to this promise, so the suspended function is collected with it. */
function forever(): Promise<never> {
  return new Promise(() => undefined);
}

/** Waits for a promise for a limited time, and ignores its failure. */
function atMost(limitMs: number, promise: Promise<unknown>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, limitMs);
    const end = (): void => {
      clearTimeout(timer);
      resolve();
    };
    promise.then(end, end);
  });
}

/** How long the last progress may delay a settlement. A full disk refuses saves, and needs the acks. */
const LAST_SAVE_MS = 5000;
