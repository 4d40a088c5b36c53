/**
 * Queries the cluster about a running job's unique name and key. The worker needs these queries only in rare cases,
 * such as a handler that does not stop.
 */

import type { Asker } from "../connection/asker.js";
import { line } from "../forms/line.js";
import { log } from "../forms/log.js";
import type { Fields } from "../forms/message.js";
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
    const { unique, text, base64 } = await recordOf(cluster, job);
    // If the details contain no data, the job was purged, and its unique name is missing too. To be safe, assume that
    // the job has a unique name.
    return Boolean(unique) || (text ?? base64) === undefined;
  } catch (error) {
    log.info(`cannot find out whether other jobs wait for the job ${job.id}: ${error}`);
    return true;
  }
}
