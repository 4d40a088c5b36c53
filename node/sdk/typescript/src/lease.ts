/** One job in a worker: extends its deadline while the handler runs, and answers with the handler's outcome. */

import { inspect } from "node:util";
import type { Cluster } from "./cluster.js";
import type { Connection } from "./connection.js";
import {
  Conflict,
  codeOf,
  Defer,
  Denied,
  JobCancelled,
  JobLost,
  Reject,
  Retry,
  TimedOut,
  Unavailable,
} from "./errors.js";
import { RESULT_ERROR, RESULT_GROUP, RESULT_OFFSET, RESULT_TTL } from "./handle.js";
import { Job } from "./job.js";
import { escaped, GROUP, line } from "./line.js";
import { log } from "./log.js";
import { type Fields, Message } from "./message.js";
import { after, Latch, type Places, sleep } from "./time.js";
import { inSpan } from "./tracing.js";

/** Only the answer to an extension tells of a cancellation. After the loss of a node, the cluster waits just 6 s for one. */
const [EXTEND_MS, HURRIED_MS] = [3_000, 500];
/** After `maxRunMs`, a handler has this long to stop. */
const STOP_MS = 5_000;
const NO_ROOM_MS = 60_000;
const MAX_DELAY_MS = 30 * 86_400_000;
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

export class Lease {
  /** It ends before any answer but a finish, because such an answer can bring the job back at once. */
  takesReceipts = true;
  readonly ended = new Latch();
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
    const pauseMs = Math.min(HURRIED_MS, this.delivery.ack_timeout_ms / 3);
    const firstPause = setTimeout(() => void this.#extend(pauseMs), pauseMs);
    try {
      const ended = await this.shift.places.during(() => this.#call());
      const failure = "value" in ended ? await this.#finish(ended.value) : ended;
      this.takesReceipts = false;
      if (failure) await this.#giveBack(failure.error);
    } catch (error) {
      if (!OVER.includes(codeOf(error)))
        log.warn(`${this.#name} may run again, because its answer may not be stored: ${error}`);
    }
    this.takesReceipts = false;
    clearTimeout(firstPause);
    this.ended.set();
  }

  #call(): Promise<Ended> {
    const { handler, maxRunMs, stopping } = this.shift;
    const job = this.#job;
    return new Promise((resolve) => {
      if (stopping.isSet || this.#isStopped) return resolve({ error: new Defer(0) });
      const end = (ended: Ended) => {
        cancel();
        resolve(ended);
      };
      inSpan(job.topic, job.id, job.headers, () => handler(job)).then(
        (value) => end({ value }),
        (error: unknown) => end({ error }),
      );
      let cancel = after(maxRunMs, () => {
        this.#abort(new TimedOut(`the job has run for more than ${maxRunMs} ms`));
        cancel = after(STOP_MS, () => resolve({ error: job.signal.reason }));
      });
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

  /** Returns the job's result, if it asks for one. A value that cannot be stored must not repeat the job. */
  #result(value: unknown, problem = ""): Message | undefined {
    const { topic, id, offset, headers: asked } = this.#job;
    if (!(RESULT_TTL in asked) || topic.startsWith("dead.") || Buffer.byteLength(topic) > 241) return undefined;
    const ttlMs = Number(/^\d{1,15}$/.exec(asked[RESULT_TTL] ?? "")) || 3_600_000;
    const headers = {
      [RESULT_GROUP]: GROUP,
      [RESULT_OFFSET]: `${offset}`,
      ...(problem && { [RESULT_ERROR]: problem.slice(0, 200) }),
    };
    if (problem) log.warn(`the result of ${this.#name} cannot be stored: ${problem}`);
    try {
      return new Message(`results.${topic}`, value, { key: id, ttlMs, headers });
    } catch (error) {
      return this.#result(null, String(error));
    }
  }

  /** Ends the job together with its messages. Returns an error if the job must be given back instead. */
  async #finish(value: unknown): Promise<{ error: unknown } | undefined> {
    const further = this.#messages;
    let [result, waitsSince] = [this.#result(value), 0];
    for (;;) {
      const [{ receipt, topic }, messages] = [this.delivery, result ? [...further, result] : further];
      try {
        if (messages.length === 0)
          return void (await this.shift.cluster.ask(`ACK ${topic} ${GROUP} --receipt ${receipt}\n`));
        const first = `BATCH ${messages.length} --ack ${topic} ${GROUP} --receipt ${receipt}\n`;
        const [ids, needs] = [messages.map((of) => of.id), messages.map((of) => of.declaration)];
        await this.shift.cluster.ask(Message.batch(first, messages, ids), { count: messages.length + 1, needs });
        return undefined;
      } catch (error) {
        const [code, text] = [codeOf(error) || "outage", (error as Error).message];
        const [isOver, isTooLarge] = [OVER.includes(code), code === "too_large" || code === "usage"];
        if (isOver && receipt === this.delivery.receipt) {
          log.info(`${this.#name} was ended before this answer, or belongs to another worker: ${text}`);
          return undefined;
        }
        if (isOver) continue;
        if (error instanceof Conflict && !code.endsWith("mismatch") && error.index !== undefined) {
          const [known] = further.splice(error.index, 1);
          if (code === "id_conflict") log.warn(`${this.#name} leaves out a message to ${known?.topic}: ${text}`);
        } else if (isTooLarge && result && !result.headers[RESULT_ERROR]) {
          result = this.#result(null, text);
        } else if (isTooLarge) {
          return { error: new Reject(`its messages were refused: ${text}`) };
        } else if (error instanceof Denied && result && text.includes(result.topic)) {
          log.warn(`${this.#name} is done without a result: ${text}`);
          result = undefined;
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
    let [verb, options]: [string, object] = [
      "DEFER",
      { scope: error instanceof Defer && error.scope.replace("queue", "group") },
    ];
    if (!(error instanceof Defer)) {
      const text = inspect(error, { depth: 2, breakLength: 120 });
      log.warn(`${this.#name} has failed in attempt ${attempt}: ${text}`);
      // The cluster keeps the last 1,024 bytes, but a stack has its cause at the start.
      const start = Buffer.from(text).subarray(0, 1_020).toString();
      [verb, options] = [error instanceof Reject ? "REJECT" : "NACK", { error: escaped(start, "an error") }];
    }
    // The node would hold a job without an answer for `maxRunMs`.
    for (const command = line([verb, topic, GROUP], { receipt: this.delivery.receipt, delay, ...options }); ; ) {
      try {
        return void (await this.shift.cluster.ask(command));
      } catch (failure) {
        if (!(failure instanceof Unavailable) || this.via.closed.isSet || this.shift.stopping.isSet) throw failure;
      }
    }
  }
}
