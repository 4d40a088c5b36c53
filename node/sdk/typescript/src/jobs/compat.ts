/**
 * Job support for clusters before log format 5, whose nodes identify jobs only by offset. On such a cluster, a job
 * is a published message, and its result is a record in `results.<queue>`. Waits poll, and all queues share one
 * namespace for schedules.
 */

import type { Asker, Request } from "../connection/asker.js";
import { type Cluster, needsUpgrade } from "../connection/cluster.js";
import { performance } from "../forms/builtins.js";
import { codeOf, Denied, Unavailable } from "../forms/errors.js";
import { escaped, GROUP, line, newId } from "../forms/line.js";
import { log } from "../forms/log.js";
import { type Encoded, type Fields, Message, RESULT_TTL, typeOf } from "../forms/message.js";
import { Latch, Semaphore } from "../forms/time.js";
import { published } from "../messages/store.js";
import { describeState, type JobFields, type JobRef, type JobState, type ListedJob } from "./records.js";
import { timedOut } from "./waits.js";

const [RESULT_GROUP, RESULT_OFFSET, RESULT_ERROR] = ["job-group", "job-offset", "result-error"] as const;
const OPEN: unknown[] = ["delayed", "waiting", "running", "retrying"];
/**
 * For each client, limits how many waits for jobs can poll at the same time. Thousands of waits would otherwise
 * delay the client's other requests.
 */
const pollSemaphores = new WeakMap<Cluster, Semaphore>();

/**
 * Ends a job, and stores its result as an extra message in the same commit. If the result cannot be stored, the job
 * must still end instead of running again.
 */
export class Finish {
  #result: Message | undefined;

  /** `result` is the handler's encoded return value, or an error message if that value cannot be sent. */
  constructor(
    private readonly job: Fields,
    result: Encoded | string | undefined,
  ) {
    const { topic } = job;
    if (result && !topic.startsWith("dead.") && Buffer.byteLength(topic) <= 241) this.#set(result);
  }

  #set(result: Encoded | string): void {
    const { topic, id, offset, headers: asked } = this.job;
    const [type, body] = Array.isArray(result) ? result : ["application/json", "null"];
    const ttlMs = Number(/^\d{1,15}$/.exec(asked?.[RESULT_TTL] ?? "")) || 3_600_000;
    const headers = {
      "content-type": type,
      [RESULT_GROUP]: GROUP,
      [RESULT_OFFSET]: `${offset}`,
      ...(typeof result === "string" && { [RESULT_ERROR]: result.slice(0, 200) }),
    };
    this.#result = new Message(`results.${topic}`, body, { key: id, ttlMs, headers });
  }

  request(receipt: string, further: Message[]): Request | undefined {
    const messages = this.#result ? [...further, this.#result] : further;
    const job = `${this.job.topic} ${GROUP} --receipt ${receipt}\n`;
    return published(messages.length > 0 ? `BATCH ${messages.length} --ack ${job}` : `ACK ${job}`, messages);
  }

  /**
   * Drops the job's result if `error` could be a refusal of that result. The caller can then try again to mark the
   * job as done. Returns whether the result was dropped.
   */
  dropsResult(error: Error): boolean {
    const result = this.#result;
    if (!result) return false;
    if (["too_large", "usage"].includes(codeOf(error)) && !result.headers[RESULT_ERROR]) this.#set(error.message);
    else if (error instanceof Denied && error.message.includes(result.topic)) this.#result = undefined;
    else return false;
    log.warn(`the result of the job ${this.job.id} of ${this.job.topic} cannot be stored: ${error.message}`);
    return true;
  }
}

/**
 * Returns the `NACK` or `REJECT` command that replaces `FAIL` on an older cluster.
 *
 * Sends only the start of the error text, where a JavaScript stack has the cause. Given a longer text, the cluster
 * would keep only the last 1,024 bytes, and lose the cause.
 */
export function failure({ topic, receipt }: Fields, text: string, rejects: boolean, delay?: number): Request {
  const error = escaped(Buffer.from(text).subarray(0, 1_020).toString(), "an error");
  return [line([rejects ? "REJECT" : "NACK", topic, GROUP], { receipt, delay, error }), 1];
}

/** Returns the job as the queue lists it, or nothing. */
export async function findJob(cluster: Cluster, job: JobRef): Promise<Partial<ListedJob & { dead_offset: number }>> {
  for (let before: number | undefined; ;) {
    if (job.offset === undefined || job.cluster !== cluster.id) {
      const answer = await cluster.ask(line(["FIND", job.queue, job.id], { before }));
      const { is, offset } = answer.document<{ is: "stored" | "earlier" | "unknown" | JobState; offset?: number }>();
      [job.offset, job.serial, job.cluster] = [is === "stored" ? offset : undefined, undefined, cluster.id];
      if (is !== "stored" && is !== "earlier") return is === "unknown" ? {} : { state: is };
      before = is === "earlier" ? offset : undefined;
    } else {
      const answer = await cluster.ask(line(["JOBS", job.queue, GROUP], { offset: job.offset }));
      const { jobs } = answer.document<{ jobs: ListedJob[] }>();
      if (job.cluster === cluster.id) return jobs.find(({ id }) => (id ?? job.id) === job.id) ?? {};
    }
  }
}

/**
 * Polls until the job has ended, and returns its details. Returns `undefined` if the cluster switches to log format
 * 5 first.
 */
export function poll(
  cluster: Cluster,
  job: JobRef,
  isAhead: boolean,
  timeoutMs: number | undefined,
): Promise<JobFields | undefined> {
  const [over, began, permits] = [new Latch(), performance.now(), pollSemaphores.get(cluster) ?? new Semaphore(4)];
  pollSemaphores.set(cluster, permits);
  let known = "no node has answered yet";
  const ended = async () => {
    if (over.isSet) return undefined;
    const listed = await findJob(cluster, job);
    known = describeState(listed);
    // Also keep waiting for a lost job that still has a worker. It was deleted while it ran, and its worker can still
    // finish it.
    if (OPEN.includes(listed.state) || (listed.state === "lost" && listed.worker)) return undefined;
    const found = await withResult(cluster, job, listed);
    return isAhead && !found.state && job.offset === undefined ? undefined : found;
  };
  const repeat = async () => {
    do {
      try {
        const found = await permits.during(ended);
        if (found || !cluster.isOlder) return found;
      } catch (error) {
        if (error instanceof Denied && (await cluster.hasRecords(true))) return undefined;
        if (!(error instanceof Unavailable)) throw error;
        known = error.message;
      }
    } while (!(await over.wait(Math.min(500, 2 + (performance.now() - began) / 8))));
  };
  const timeout = over.wait(timeoutMs).then(() => Promise.reject(timedOut(job, known)));
  return Promise.race([repeat(), timeout]).finally(() => over.set());
}

async function withResult(cluster: Cluster, job: JobRef, listed: JobFields): Promise<JobFields> {
  if (listed.state === "dead" || listed.state === "cancelled") return listed;
  const command = line(["READ", `results.${job.queue}`], { key: escaped(job.id, "an id"), last: 16 });
  const result = (await cluster.ask(command)).records.findLast(({ headers = {}, ends_key }) => {
    const isOfJob = !headers[RESULT_OFFSET] || !job.offset || Number(headers[RESULT_OFFSET]) === job.offset;
    const isDeletion = ends_key && !headers[RESULT_ERROR];
    return isOfJob && (headers[RESULT_GROUP] ?? GROUP) === GROUP && !isDeletion;
  });
  if (!result) return { ...listed, result_missing: "it has expired or was not kept" };
  const { text, data, headers = {} } = result;
  const [result_type, result_missing] = [typeOf(headers), headers[RESULT_ERROR]];
  return { state: "done", result: text, result_base64: data, result_type, result_missing };
}

export async function cancel(cluster: Cluster, job: JobRef): Promise<boolean> {
  let { state } = await findJob(cluster, job);
  if (state === "delayed") {
    try {
      const command = line(["CANCEL", job.queue, job.id], { id: newId() });
      return Boolean(await cluster.ask(command, { changes: true, final: ["not_delayed"] }));
    } catch (error) {
      if (codeOf(error) !== "not_delayed") throw error;
    }
    state = (await findJob(cluster, job)).state;
  }
  if ((OPEN.includes(state) || state === "dead") && job.offset) {
    const command = line(["CANCEL", job.queue, GROUP], { offsets: job.offset });
    if ((await cluster.ask(command, { changes: true, cluster: job.cluster })).document()) return true;
    state = (await findJob(cluster, job)).state;
  }
  return state === "cancelled";
}

export async function retry(cluster: Cluster, job: JobRef): Promise<boolean> {
  const { state, dead_offset } = await findJob(cluster, job);
  const ask = (verb: string, offsets: number | undefined) =>
    cluster.ask(line([verb, job.queue, GROUP], { offsets }), { changes: true, cluster: job.cluster });
  if (state === "delayed") throw needsUpgrade("running a delayed job now");
  if (state === "retrying") return (await ask("RUN", job.offset)).document<number>() > 0;
  if (state !== "dead" || !dead_offset) return false;
  return (await ask("REDRIVE", dead_offset)).document<{ count: number }>().count > 0;
}

/** Lists delayed jobs. The cluster does not report their keys. */
export async function delayed(cluster: Cluster, queue: string, limit: number): Promise<{ id: string; key: null }[]> {
  const answer = await cluster.ask(line(["DELAYED", queue], { limit }));
  return answer.document<{ id: string }[]>().map(({ id }) => ({ id, key: null }));
}

/** Returns the topic of the schedule with this name, if there is one. */
export async function scheduleOwner(cluster: Asker, name: string): Promise<string | undefined> {
  try {
    const answer = await cluster.ask(line(["SCHEDULES", name]));
    return answer.document<{ schedules: { topic: string }[] }>().schedules[0]?.topic;
  } catch (error) {
    if (codeOf(error) !== "no_schedule") throw error;
    return undefined;
  }
}

/**
 * Returns the options that assign a schedule to a queue. Throws if another queue already has a schedule with this
 * name, because an older cluster has one namespace for all schedules.
 */
export async function scheduleTarget(cluster: Asker, queue: string, name: string, jobName?: string): Promise<object> {
  const owner = (await scheduleOwner(cluster, name)) ?? queue;
  if (owner !== queue) throw needsUpgrade(`${owner} has a schedule ${name}, so choose another name. Using it twice`);
  return { topic: queue, header: jobName && `job-name=${jobName}` };
}

/**
 * Filters the cluster's schedules down to those of `queue`, and fills in defaults for the fields that older nodes
 * do not report.
 */
export function schedulesOf(queue: string, all: { topic: string; headers: Record<string, string> }[]): object[] {
  const lacking = { paused: false, declared: false, abandoned: false, runs: [] };
  return all
    .filter(({ topic }) => topic === queue)
    .map((schedule) => ({ ...lacking, ...schedule, job_name: schedule.headers["job-name"] ?? null }));
}
