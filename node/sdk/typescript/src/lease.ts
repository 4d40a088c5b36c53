/** One job in a worker: extends its deadline while the handler runs, and answers with the handler's outcome. */

import { inspect, types } from "node:util";
import type { Asking, Cluster } from "./cluster.js";
import * as compat from "./compat.js";
import type { Connection } from "./connection.js";
import { Conflict, codeOf, Defer, JobCancelled, JobLost, Reject, Retry, TimedOut, Unavailable } from "./errors.js";
import { Job } from "./job.js";
import { escaped, GROUP, line, option } from "./line.js";
import { log } from "./log.js";
import {
  type Commands,
  type Encoded,
  encoded,
  type Fields,
  framed,
  joined,
  type Message,
  RESULT_TTL,
} from "./message.js";
import { after, Latch, type Places, sleep } from "./time.js";
import { inSpan } from "./tracing.js";

/** Only the answer to an extension tells of a cancellation. After the loss of a node, the cluster waits just 6 s for one. */
const [EXTEND_MS, HURRIED_MS] = [3_000, 500];
/** After `maxRunMs`, a handler has this long to stop. */
const STOP_MS = 5_000;
const NO_ROOM_MS = 60_000;
const MAX_DELAY_MS = 30 * 86_400_000;
/** A node reads no larger result. It decides itself about a smaller one. */
const MAX_RESULT_BYTES = 8 << 20;
/** So many characters of an error's start, and of its end, fit into a line. The node cuts it further. */
const ERROR_HALF = 32_768;
const OVER = ["receipt_expired", "cancelled", "no_group"];

/** What a lease needs of its worker. */
export interface Shift {
  cluster: Cluster;
  handler(job: Job): unknown;
  maxRunMs: number;
  places: Places;
  stopping: Latch;
}

type Ended = { value: unknown } | { error: unknown };

/** Returns the text of an error, and its kind. The cluster shows the start of a text that begins with its kind. */
function described(error: unknown): [text: string, kind: string | undefined] {
  const whole =
    inspect(error, { depth: 2, breakLength: 120, maxStringLength: ERROR_HALF }) || "an error without a text";
  const text = whole.length > 2 * ERROR_HALF ? `${whole.slice(0, ERROR_HALF)}…${whole.slice(-ERROR_HALF)}` : whole;
  const isError = error instanceof Error || types.isNativeError(error);
  const kind = isError && (error.name === "Error" ? error.constructor.name : error.name);
  if (typeof kind !== "string" || !/^\P{Cc}{1,64}$/u.test(kind)) return [text, undefined];
  return [text.startsWith(kind) ? text : `${kind}: ${text}`, kind];
}

export class Lease {
  /** It ends before any answer but a finish, because such an answer can bring the job back at once. */
  takesReceipts = true;
  readonly ended = new Latch();
  readonly #takenMs = performance.now();
  #isWatched = false;
  /** It exists while the handler runs. */
  #running: { startedMs: number; end(ended: Ended): void } | undefined;
  #cancelDeadline: (() => void) | undefined;
  /** Node makes the signal at its first use, which takes longer than the rest of a short job. */
  readonly #stop = new AbortController();
  #isStopped = false;
  readonly #messages: Message[] = [];
  readonly #job: Job;

  /** `delivery` and `via` are replaced when the job is delivered again. */
  constructor(
    private readonly shift: Shift,
    public delivery: Fields,
    public via: Connection,
  ) {
    this.#job = new Job(delivery, this.#stop, this.#messages);
  }

  get #name(): string {
    return `the job ${this.#job.id} of ${this.#job.topic}`;
  }

  #abort(reason: Error): void {
    this.#isStopped = true;
    this.#stop.abort(reason);
  }

  /** Returns whether the cluster has given the job back while it was on its way. */
  async #hasLeft(): Promise<boolean> {
    const { receipt, topic } = this.delivery;
    try {
      await this.shift.cluster.ask(line(["EXTEND", topic, GROUP], { receipt }));
      return false;
    } catch (error) {
      log.info(`cannot extend ${this.#name} before its start: ${error}`);
      if (codeOf(error) !== "cancelled") return OVER.includes(codeOf(error)) && receipt === this.delivery.receipt;
      // The job keeps its key until it is answered.
      this.#abort(new JobCancelled("the job was cancelled"));
      return false;
    }
  }

  async run(mayBeStale: boolean): Promise<void> {
    if (mayBeStale && (await this.#hasLeft())) {
      this.takesReceipts = false;
      return this.ended.set();
    }
    try {
      const turn = this.shift.places.take();
      if (turn) await turn;
      const ended = await this.#call();
      this.#running = undefined;
      this.#cancelDeadline?.();
      this.shift.places.leave();
      const failure = "value" in ended ? await this.#finish(ended.value) : ended;
      this.takesReceipts = false;
      if (failure) await this.#giveBack(failure.error);
    } catch (error) {
      if (!OVER.includes(codeOf(error)))
        log.warn(`${this.#name} may run again, because its answer may not be stored: ${error}`);
    }
    this.takesReceipts = false;
    this.ended.set();
  }

  /** Starts the timers for extensions and for `maxRunMs`. The worker calls it late, so that a short job needs none. */
  watch(): void {
    if (this.#isWatched) return;
    this.#isWatched = true;
    const pauseMs = Math.min(HURRIED_MS, this.delivery.ack_timeout_ms / 3);
    const leftMs = Math.max(Math.ceil(this.#takenMs + pauseMs - performance.now()), 0);
    this.ended.listen(after(leftMs, () => void this.#extend(pauseMs)));
    this.#setDeadline();
  }

  #setDeadline(): void {
    const [running, { maxRunMs }] = [this.#running, this.shift];
    if (!running) return;
    this.#cancelDeadline = after(Math.max(Math.ceil(running.startedMs + maxRunMs - performance.now()), 0), () => {
      this.#abort(new TimedOut(`the job has run for more than ${maxRunMs} ms`));
      this.#cancelDeadline = after(STOP_MS, () => running.end({ error: this.#job.signal.reason }));
    });
  }

  #call(): Promise<Ended> {
    const { handler, stopping } = this.shift;
    const job = this.#job;
    return new Promise((end) => {
      if (stopping.isSet || this.#isStopped) return end({ error: new Defer(0) });
      this.#running = { startedMs: performance.now(), end };
      if (this.#isWatched) this.#setDeadline();
      try {
        Promise.resolve(inSpan(job.topic, job.id, job.headers, () => handler(job))).then(
          (value) => end({ value }),
          (error: unknown) => end({ error }),
        );
      } catch (error) {
        end({ error });
      }
    });
  }

  /** Begins after the first pause, which most jobs do not reach. */
  async #extend(pauseMs: number): Promise<void> {
    let [waitedMs, timeoutMs, expired] = [0, this.delivery.ack_timeout_ms, ""];
    do {
      const { receipt, topic } = this.delivery;
      waitedMs += pauseMs;
      if (expired === receipt) {
        if (this.takesReceipts) this.#abort(new JobLost("the job is no longer this worker's, and may run elsewhere"));
      } else if (waitedMs >= Math.min(EXTEND_MS, timeoutMs / 3) || this.via.closed.isSet || this.via.silentTicks > 0) {
        waitedMs = 0;
        try {
          timeoutMs = (await this.shift.cluster.ask(line(["EXTEND", topic, GROUP], { receipt }))).document();
          pauseMs = Math.min(HURRIED_MS, timeoutMs / 3);
        } catch (error) {
          if (codeOf(error) === "cancelled") return this.#abort(new JobCancelled("the job was cancelled"));
          // The next pause gives a new delivery the time to arrive.
          if (OVER.includes(codeOf(error))) expired = receipt;
          else log.info(`cannot extend ${this.#name}: ${error}`);
        }
      }
    } while (!(await this.ended.wait(pauseMs)));
  }

  /** Returns the job's result, if it asks for one, or a text that says why the value cannot be sent. */
  #result(value: unknown): Encoded | string | undefined {
    if (!(RESULT_TTL in this.#job.headers)) return undefined;
    try {
      const result = encoded(value);
      if (Buffer.byteLength(result[1]) <= MAX_RESULT_BYTES) return result;
      throw new RangeError(`too_large: the value has more than ${MAX_RESULT_BYTES} bytes`);
    } catch (error) {
      log.warn(`the result of ${this.#name} cannot be stored: ${error}`);
      return String(error).slice(0, ERROR_HALF) || "the value is no JSON";
    }
  }

  /** Returns the command that ends the job, without the further messages that follow it. */
  #ending(result: Encoded | string | undefined): Commands {
    const { receipt, topic } = this.delivery;
    const count = this.#messages.length;
    if (result === undefined)
      return `${count > 0 ? `BATCH ${count} --ack` : "ACK"} ${topic} ${GROUP} --receipt ${receipt}\n`;
    const body = Array.isArray(result) ? result[1] : "";
    const about = Array.isArray(result) ? option("type", result[0]) : option("missing", escaped(result, "a cause"));
    const options = `--receipt ${receipt}${about}${option("with", count || undefined)}`;
    return framed(`DONE ${topic} ${Buffer.byteLength(body)} ${options}`, body);
  }

  /** Ends the job together with its messages. Returns an error if the job must be given back instead. */
  async #finish(value: unknown): Promise<{ error: unknown } | undefined> {
    const further = this.#messages;
    const result = this.#result(value);
    let older: compat.Finish | undefined;
    for (let waitsSince = 0; ; ) {
      const { receipt } = this.delivery;
      try {
        const parts = further.map((of) => of.encode(of.id));
        await this.shift.cluster.ask(joined(this.#ending(result), parts), {
          count: further.length + 1,
          needs: further.map((of) => of.declaration),
          stores: further.length > 0 ? "enqueued" : undefined,
          older: () => {
            older ??= new compat.Finish(this.delivery, result);
            return older.request(receipt, further);
          },
        });
        return undefined;
      } catch (error) {
        const [code, text] = [codeOf(error) || "outage", (error as Error).message];
        const isOver = OVER.includes(code);
        if (isOver && receipt === this.delivery.receipt) {
          log.info(`${this.#name} was ended before this answer, or belongs to another worker: ${text}`);
          return undefined;
        }
        if (isOver || older?.dropsResult(error as Error)) continue;
        if (error instanceof Conflict && !code.endsWith("mismatch") && error.index !== undefined) {
          const [known] = further.splice(error.index, 1);
          if (code === "id_conflict") log.warn(`${this.#name} leaves out a message to ${known?.topic}: ${text}`);
        } else if (/^(too_large|usage|bad_)/.test(code)) {
          return { error: new Reject(`its messages were refused: ${text}`) };
        } else if (!/^(outage|forbidden|unauthorized|untrusted|topic_full|too_many|needs_)/.test(code)) {
          return { error };
        } else if (this.shift.stopping.isSet || (waitsSince && performance.now() - waitsSince > this.shift.maxRunMs)) {
          log.warn(`${this.#name} will run again, because its end cannot be stored: ${text}`);
          return code === "outage" ? undefined : { error: new Defer(NO_ROOM_MS) };
        } else {
          if (!waitsSince) log.warn(`the end of ${this.#name} waits: ${text}`);
          waitsSince ||= performance.now();
          await sleep(HURRIED_MS);
        }
      }
    }
  }

  async #giveBack(thrown: unknown): Promise<void> {
    const { signal, attempt, topic } = this.#job;
    if (signal.aborted) log.info(`${this.#name} was stopped: ${signal.reason}`);
    const error = !signal.aborted ? thrown : signal.reason instanceof TimedOut ? signal.reason : new Defer(0);
    const delay = error instanceof Defer || error instanceof Retry ? Math.min(error.delayMs, MAX_DELAY_MS) : undefined;
    const [{ delivery }, asking] = [this, {} as Asking];
    const { receipt } = delivery;
    let command: string;
    if (error instanceof Defer) {
      command = line(["DEFER", topic, GROUP], { receipt, delay, scope: error.scope.replace("queue", "group") });
    } else {
      const [[text, kind], reject] = [described(error), error instanceof Reject];
      log.warn(`${this.#name} has failed in attempt ${attempt}: ${text}`);
      const about = { error: escaped(text, "an error"), kind: escaped(kind, "a kind") };
      command = line(["FAIL", topic], { receipt, ...about, delay, reject });
      asking.older = () => compat.failure(delivery, text, reject, delay);
    }
    // The node would hold a job without an answer for `maxRunMs`.
    for (;;) {
      try {
        return void (await this.shift.cluster.ask(command, asking));
      } catch (failure) {
        if (!(failure instanceof Unavailable) || this.via.closed.isSet || this.shift.stopping.isSet) throw failure;
      }
    }
  }
}
