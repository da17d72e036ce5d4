/**
 * Decides when each step hands its result to the function, and when a job has only sleeps and waits left.
 *
 * Concurrent steps are numbered as they end, and every run gets their results in that order. A race thus keeps its winner.
 */

import { clearImmediate, setImmediate } from "node:timers";

/** What a step that overlapped another saves with its result. */
export interface Order {
  /** Its position among the results of the job. It is absent while the step is running. */
  number?: number;
  /** The steps that something other than a step, such as a timer, has made begin before this one's result. */
  begun?: string[];
  /** For how long the step was open, which bounds the wait for those. */
  ms?: number;
  /** For a step without a result, the name of the value that may have a later `begun` and `ms`. */
  latest?: string;
}

/** A sleep or a wait that is not over. */
export interface Pause {
  /** When a suspended job must run again, by `Date.now`. */
  untilMs: number;
  /** When the step goes on if the job is still running. */
  wakeAtMs: number;
  /** The ids of the jobs whose ends wake it. */
  jobs?: string[];
  /** Set if a signal wakes it. */
  isForSignal?: true;
  /** Set if the pause ends instead of suspending the job. */
  isSkipped?: boolean;
}

/** Gets all pauses in the order of their steps, the turns that cannot have lost a race, and the one that ends first. */
type OnPaused = (pauses: Pause[], awaited: Turn[], first: Pause) => void;

/** One step, from its call until the function has its result. */
export class Turn {
  readonly name: string;
  /** That of the names in the loop's round to which it belongs. */
  readonly prefix: string;
  openedAt = performance.now();
  /** The `#clockMs` of its `Turns` at that time. */
  openedAtClockMs = 0;
  /** The number of results that the function had got before this step began. */
  handovers = 0;
  overlaps = false;
  /** Whether it has changed the order of another step, which must be stored before this one has an effect. */
  hasOvertaken = false;
  number: number | undefined;
  begun: string[] = [];
  /** The order from an earlier run. */
  saved: Order | undefined;
  /** Saves `order` when `begun` has grown, so that no later run lets the step win a race that it has lost. */
  onOvertaken: ((overtaker: Turn) => void) | undefined;
  /** Is called when it has ended with a result that may never be saved. */
  onDeferred: (() => void) | undefined;
  /** Whether the function is known to have put its promise into a race. */
  isRaced = false;
  /** Set when its round has ended, after which it no longer pauses. */
  isAbandoned = false;
  onRemoved: (() => void) | undefined;
  /** Ends its current wait for `Turns`. */
  proceed: (() => void) | undefined;

  constructor(name: string, prefix: string) {
    this.name = name;
    this.prefix = prefix;
  }

  /** A later run skips the rounds of a loop, so its last turn must stand for all the time since its `first`. */
  extendBackTo(first: Turn): void {
    this.openedAt = first.openedAt;
    this.openedAtClockMs = first.openedAtClockMs;
    this.overlaps ||= first.overlaps;
    this.begun = first.begun;
    this.saved = first.saved;
  }

  get order(): Order | undefined {
    if (!this.overlaps) return undefined;
    if (this.begun.length === 0) return { number: this.number };
    return { number: this.number, begun: this.begun, ms: Math.ceil(performance.now() - this.openedAt) };
  }
}

/** A turn goes from `open` through `replay`, or through `start`, any `pause`, `end` and `handOver`. */
export class Turns {
  readonly #onPaused: OnPaused;
  readonly #open = new Set<Turn>();
  /** Those that do not know yet whether they are saved. Any of them may have to come first. */
  readonly #reading = new Set<Turn>();
  /** The cursors that are being read from the store. */
  #loading = 0;
  /** Leaves out those reads and the stalls of the process, so that no result is overdue because of either. */
  #clockMs = 0;
  #tickedAt = performance.now();
  #nextTickMaxMs = Infinity;
  /** The saved results that the function does not have yet, by number. */
  readonly #replayed: Turn[] = [];
  /** The new results that get their numbers once no saved one is left. */
  readonly #ended = new Set<Turn>();
  /** The new results, by number. Each is ready when it has `proceed`. */
  readonly #numbered = new Set<Turn>();
  readonly #paused = new Map<Turn, Pause & { timer: NodeJS.Timeout }>();
  readonly #begun = new Set<string>();
  /**
   * The sleeps and starts that have ended without an overlap, by name. Their values do not show that they have ended,
   * so a later run would hand them over after every saved result. Each function saves an order, once there are any.
   */
  readonly #unordered = new Map<string, (order: Order) => void>();
  /** Whether the order of a saved step has changed since a step last began. */
  #hasChangedOrder = false;
  #nextNumber = 0;
  #handovers = 0;
  /** The calls of `save` and `load` that are in progress. */
  #busy = 0;
  /** True until the microtasks have run in which the function reacts to a result. */
  #isReacting = false;
  #holdTimer: NodeJS.Timeout | undefined;
  #cancelSuspension: (() => void) | undefined;
  /** The first turn of each loop that has not ended. It collects the order of the loop's value. */
  readonly #loops = new Set<Turn>();
  /** How many results have waited in vain for a step to begin. */
  #misses = 0;
  #isClosed = false;
  #onIdle: (() => void)[] = [];

  constructor(onPaused: OnPaused) {
    this.#onPaused = onPaused;
  }

  get hasOpenSteps(): boolean {
    return this.#open.size > 0;
  }

  /** Whether no other result has come between a step's call and its own, which the function is getting. */
  isFirst({ handovers }: Turn): boolean {
    return this.#handovers === handovers + 1;
  }

  /** Whether a step that has overtaken this one in an earlier run has yet to begin. */
  isHeld({ saved }: Turn): boolean {
    if (this.#isClosed || this.#misses >= MISSES_MAX) return false;
    return saved?.begun?.some((name) => !this.#begun.has(name)) ?? false;
  }

  open(name: string, prefix: string): Turn {
    const turn = new Turn(name, prefix);
    turn.handovers = this.#handovers;
    turn.overlaps = this.#open.size > 0;
    [turn.hasOvertaken, this.#hasChangedOrder] = [this.#hasChangedOrder, false];
    if (this.#open.size === 1) for (const other of this.#open) other.overlaps = true;
    if (!this.#isReacting) this.#overtake(turn);
    if (this.#loops.size > 0) this.#overlapLoops(turn);
    if (turn.overlaps && this.#unordered.size > 0) {
      for (const save of this.#unordered.values()) save({ number: -1 });
      this.#unordered.clear();
      turn.hasOvertaken = true;
    }

    this.#open.add(turn);
    this.#reading.add(turn);
    this.#begun.add(name);
    this.#react();
    this.#tick();
    turn.openedAtClockMs = this.#clockMs;
    return turn;
  }

  keepUnordered({ name }: Turn, save: (order: Order) => void): void {
    this.#unordered.set(name, save);
  }

  /** Ends the turn with which a loop begins, but keeps noting the steps beside it until `endLoop`. */
  beginLoop(first: Turn): void {
    this.#loops.add(first);
    this.remove(first);
  }

  endLoop(first: Turn): void {
    this.#loops.delete(first);
  }

  markRaced(name: string): void {
    for (const turn of this.#open) turn.isRaced ||= turn.name === name;
  }

  /** If no step has caused that, this one may have lost a race against a timer. A resume holds it until the same point. */
  awaitAgain(name: string): void {
    const mark = `$again/${name}`;
    const turn = this.#isReacting ? undefined : this.#open.values().find((it) => it.name === name);
    if (!turn || turn.begun.includes(mark)) return;

    this.#begun.add(mark);
    turn.overlaps = true;
    turn.begun = [...turn.begun.slice(1 - BEGUN_MAX), mark];
    if (turn.number !== undefined && turn.onOvertaken) {
      turn.onOvertaken(turn);
      this.#hasChangedOrder = true;
    }
    this.#react();
  }

  /** Resolves when the function may have a saved result. */
  replay(turn: Turn, order: Order | undefined): Promise<void> {
    const number = order?.number ?? -1;
    Object.assign(turn, { number, saved: order });
    this.#nextNumber = Math.max(this.#nextNumber, number + 1);

    this.#reading.delete(turn);
    this.#replayed.splice(this.#replayed.findLastIndex((other) => (other.number as number) <= number) + 1, 0, turn);
    return this.#wait(turn);
  }

  /** Records that a step has no saved result. */
  start(turn: Turn, order?: Order): void {
    turn.saved = order;
    this.#reading.delete(turn);
    this.#advance();
  }

  /** Never resolves if the job is suspended first. */
  pause(turn: Turn, pause: Pause): Promise<void> {
    if (this.#isClosed || turn.isAbandoned) {
      this.remove(turn);
      return new Promise(() => undefined);
    }
    const delayMs = Math.min(Math.max(pause.wakeAtMs - Date.now(), 0), TIMER_MAX_MS);
    this.#paused.set(turn, { ...pause, timer: setTimeout(this.#wake, delayMs, turn) });
    return this.#wait(turn);
  }

  /** Resolves when a new result has its `order`. */
  end(turn: Turn): Promise<void> {
    this.#ended.add(turn);
    return this.#wait(turn);
  }

  /** Resolves when the function may have a new result. */
  handOver(turn: Turn): Promise<void> {
    return this.#wait(turn);
  }

  /** Ends a turn without a result. */
  remove(turn: Turn): void {
    clearTimeout(this.#paused.get(turn)?.timer);
    for (const turns of [this.#open, this.#reading, this.#numbered, this.#paused]) turns.delete(turn);
    turn.onRemoved?.();
    this.#react();
  }

  /** Keeps the job from being suspended during an action, and until the function has reacted to its end. */
  async whileBusy<T>(action: () => Promise<T>): Promise<T> {
    this.#busy++;
    this.#advance();
    try {
      return await action();
    } finally {
      this.#busy--;
      this.#advance();
    }
  }

  /** Surrounds the read of a cursor, which may precede the step that a held result waits for. */
  async whileLoading<T>(read: Promise<T>): Promise<T> {
    this.#loading++;
    this.#advance();
    try {
      return await read;
    } finally {
      this.#loading--;
      this.#advance();
    }
  }

  /** Resolves when only pauses are left. */
  untilIdle(): Promise<void> {
    return new Promise((resolve) => {
      this.#onIdle.push(resolve);
      this.#advance();
    });
  }

  /** As `close`, for the steps whose names have this prefix. */
  async endRound(prefix: string): Promise<void> {
    for (const turn of [...this.#open].filter(({ name }) => name.startsWith(prefix))) {
      turn.isAbandoned = true;
      if (this.#paused.has(turn)) this.remove(turn);
      if (this.#open.has(turn)) await new Promise<void>((resolve) => (turn.onRemoved = resolve));
    }
    for (const name of this.#unordered.keys()) if (name.startsWith(prefix)) this.#unordered.delete(name);
  }

  /** Abandons the pauses, which have lost their races if the job is not suspended, and waits for the other steps. */
  close(): Promise<void> {
    this.#isClosed = true;
    for (const turn of this.#paused.keys()) this.remove(turn);
    return this.untilIdle();
  }

  /** A step begins for a reason that no number reproduces, so a resume must hold back the open ones until it has begun. */
  #overtake(turn: Turn): void {
    for (const other of this.#open) {
      // The steps of a round do not begin again once it has ended.
      if (other.prefix.startsWith(turn.prefix)) markOvertaken(other, turn);
    }
  }

  #overlapLoops(turn: Turn): void {
    const { name, prefix } = turn;
    // The wait at the end of a round has the prefix of its loop, but is dropped with the round.
    if (name.startsWith("$", prefix.length)) return;
    for (const loop of this.#loops) {
      if (loop.name === name || !loop.prefix.startsWith(prefix)) continue;
      loop.overlaps = true;
      if (!this.#isReacting) markOvertaken(loop, turn);
    }
  }

  readonly #wake = (turn: Turn): void => {
    clearTimeout(this.#paused.get(turn)?.timer);
    this.#paused.delete(turn);
    proceed(turn);
    this.#advance();
  };

  #wait(turn: Turn): Promise<void> {
    return new Promise((resolve) => {
      turn.proceed = resolve;
      this.#advance();
    });
  }

  #react(): void {
    this.#cancelSuspension?.();
    if (this.#isReacting) return;
    this.#isReacting = true;
    // A tick that a microtask schedules runs after all further microtasks.
    void Promise.resolve().then(() => {
      process.nextTick(() => {
        this.#isReacting = false;
        this.#advance();
      });
    });
  }

  /** While a result waits, ticks are frequent, so a long gap is a stall. */
  #tick(): void {
    const now = performance.now();
    this.#clockMs += Math.min(now - this.#tickedAt, this.#nextTickMaxMs);
    this.#tickedAt = now;

    if (this.#reading.size > 0 || this.#loading > 0) this.#nextTickMaxMs = 0;
    else this.#nextTickMaxMs = this.#replayed.length > 0 || this.#ended.size > 0 ? 2 * HOLD_TICK_MS : Infinity;
  }

  readonly #advance = (): void => {
    this.#cancelSuspension?.();
    clearTimeout(this.#holdTimer);
    this.#tick();
    if (this.#reading.size > 0) return;

    if (this.#open.size > this.#paused.size) this.#advanceResults();
    if (this.#open.size > this.#paused.size || this.#busy > 0) return;

    for (const resolve of this.#onIdle.splice(0)) resolve();
    if (this.#paused.size > 0 && !this.#isReacting) this.#scheduleSuspension();
  };

  #advanceResults(): void {
    const [replayed] = this.#replayed;
    if (replayed) {
      if (this.#isDue(replayed)) this.#hand(this.#replayed.shift() as Turn);
      return;
    }

    for (const turn of this.#ended) {
      if (!this.#isDue(turn)) continue;
      this.#ended.delete(turn);
      this.#numbered.add(turn);
      turn.number = this.#nextNumber++;
      proceed(turn);
    }

    const [first] = this.#numbered;
    if (first?.proceed && !(first.overlaps && this.#isReacting)) this.#hand(first);
  }

  /** A cursor may skip the steps that a result waits for, and a deploy remove them, so that wait has a limit. */
  #isDue(turn: Turn): boolean {
    if (turn.overlaps && this.#isReacting) return false;
    if (!this.isHeld(turn)) return true;
    if (this.#loading > 0) return false;

    const openMs = this.#clockMs - turn.openedAtClockMs;
    const leftMs = (turn.saved?.ms ?? 0) + HOLD_MARGIN_MS / 2 ** this.#misses - openMs;
    if (leftMs <= 0) {
      this.#misses++;
      turn.saved = undefined;
      return true;
    }
    clearTimeout(this.#holdTimer);
    this.#holdTimer = setTimeout(this.#advance, Math.min(leftMs, HOLD_TICK_MS));
    return false;
  }

  #hand(turn: Turn): void {
    this.#handovers++;
    this.remove(turn);
    proceed(turn);
  }

  #scheduleSuspension(): void {
    const paused = [...this.#paused];
    const [turn, first] = paused.reduce((a, b) => (b[1].untilMs < a[1].untilMs ? b : a));
    const awaited = paused.filter(([{ handovers }]) => handovers === this.#handovers).map(([it]) => it);
    const act = (): void => {
      const pauses = [...this.#open].flatMap((it) => this.#paused.get(it) ?? []);
      this.#onPaused(pauses, awaited, first);
      if (first.isSkipped) this.#wake(turn);
    };

    // After a race, the function may be going on without its pause, with work that is no step.
    // During one, a short timer may still win.
    if (first.isSkipped || awaited.length > 1 || awaited[0]?.isRaced === false) {
      const immediate = setImmediate(act);
      this.#cancelSuspension = () => {
        this.#cancelSuspension = undefined;
        clearImmediate(immediate);
      };
    } else {
      this.#cancelSuspension = clearTimeout.bind(undefined, setTimeout(act, LINGER_MS));
    }
  }
}

function markOvertaken(turn: Turn, overtaker: Turn): void {
  turn.begun = [...turn.begun.slice(1 - BEGUN_MAX), overtaker.name];
  if (!turn.onOvertaken) return;
  turn.onOvertaken(overtaker);
  overtaker.hasOvertaken = true;
}

function proceed(turn: Turn): void {
  turn.proceed?.();
  turn.proceed = undefined;
}

/** Keeps an order small. */
const BEGUN_MAX = 4;
/** For how long an overdue result is held. Each miss halves it. */
const HOLD_MARGIN_MS = 1000;
const HOLD_TICK_MS = 100;
/** After this many misses, no result is held. A deploy can remove thousands of steps. */
const MISSES_MAX = 4;
const LINGER_MS = 2000;
const TIMER_MAX_MS = 2 ** 31 - 1;
