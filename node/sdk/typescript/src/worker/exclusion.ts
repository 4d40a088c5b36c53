/**
 * Queries the cluster about a running job's unique name and key. The worker needs these queries only in rare cases,
 * such as a handler that does not stop.
 */

import type { Asker } from "../connection/asker.js";
import { line } from "../forms/line.js";
import { log } from "../forms/log.js";
import type { Fields } from "../forms/message.js";
import type { Part } from "../jobs/batch.js";
import type { JobFields } from "../jobs/records.js";

async function recordOf(cluster: Asker, { topic, id, offset }: Fields): Promise<JobFields & { unique?: string }> {
  return (await cluster.ask(line(["JOB", topic, id], { serial: 2 * offset }), { reads: true })).document() ?? {};
}

/**
 * Returns whether other jobs could be waiting for this job to end. That is possible if it has a unique name, or if
 * it has a key and its queue is ordered by key.
 */
export async function excludesOthers(cluster: Asker, job: Fields): Promise<boolean> {
  try {
    const listed = job.key ? await cluster.ask(line(["QUEUES"], { name: job.topic })) : undefined;
    if (listed?.document<{ order: string }[]>()[0]?.order === "key") return true;
    if (!(await cluster.hasRecords())) return false;
    const { unique, text, base64 } = await recordOf(cluster, job);
    // If the details contain no data, the job was purged, and its unique name is missing too. To be safe, assume that
    // the job has a unique name.
    return Boolean(unique) || (text ?? base64) === undefined;
  } catch (error) {
    log.info(`cannot find out whether other jobs wait for the job ${job.id}: ${error}`);
    return true;
  }
}

/**
 * Warns if a step enqueues a job with the same unique name as the running job. Under log format 5, the cluster
 * drops the new job as a duplicate.
 */
export async function warnOfDroppedSuccessor(cluster: Asker, job: Fields, title: string, parts: Part[]): Promise<void> {
  const own = parts.filter(({ message }) => message.topic === job.topic).map(({ message }) => message.given.options);
  const names = own.filter((of) => of.unique !== undefined && of.onDuplicate !== "replace").map((of) => `${of.unique}`);
  try {
    if (names.length === 0 || (await cluster.ask("FORMAT\n", { reads: true })).word(2) !== "5") return;
    if (!names.includes((await recordOf(cluster, job)).unique ?? "")) return;
    const advice = 'run `wiber switch-format`, or add onDuplicate: "replace"';
    log.warn(`${title} leaves out a job with its own unique name, as log format 5 does; ${advice}`);
  } catch (error) {
    log.warn(`${title} cannot check whether it leaves out a job with its own unique name: ${error}`);
  }
}
