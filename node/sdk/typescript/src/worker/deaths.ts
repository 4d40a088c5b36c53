/** Reports the last failure of a job: to the log, to Sentry, and to the program's hooks. */

import { inFreshContext, reportToSentry } from "../forms/context.js";
import { asError, described } from "../forms/describe.js";
import { JobCrashed } from "../forms/errors.js";
import { line } from "../forms/line.js";
import { log } from "../forms/log.js";
import type { Fields } from "../forms/message.js";
import { after, Latch } from "../forms/time.js";
import { Job, titleOf } from "../jobs/job.js";
import { installedMiddleware } from "../jobs/middleware.js";
import type { WorkerContext } from "./worker-context.js";

/**
 * The time limit for a dead job's `onDead` hooks. It is well below the 60 s after which the cluster asks another
 * worker to report a crashed job.
 */
const HOOKS_MS = 30_000;
const CRASH_POLL_MS = 2_000;

interface Crashed {
  ticket: number;
  reason: string;
  deliveries: number;
  record: Fields;
}

export async function reportDeath(context: WorkerContext, job: Job, thrown: unknown): Promise<void> {
  const [error, title] = [asError(thrown), titleOf(job)];
  log.error(`${title} is dead after attempt ${job.attempt}: ${described(thrown)[0]}`);
  const tags = { "wiber.queue": job.topic, "wiber.job.name": job.name, "wiber.job.id": job.id };
  const send = (what: Error) =>
    reportToSentry(what, tags).catch((cause) => log.warn(`cannot report to Sentry: ${cause}`));
  const callHooks = async () => {
    for (const owner of [context.routeOf(job.name), context, ...installedMiddleware.all]) {
      try {
        await owner.onDead?.(job, error);
      } catch (failure) {
        log.error(`an onDead hook of ${title} has failed: ${described(failure)[0]}`);
        await send(asError(failure));
      }
    }
  };
  const late = new Latch();
  const cancels = [after(HOOKS_MS, () => late.set()), context.abandoning.listen(() => late.set())];
  await late.race(Promise.all([send(error), callHooks()]));
  for (const cancel of cancels) cancel();
  if (late.isSet) log.error(`the onDead hooks of ${title} have not ended in time, so the worker goes on`);
}

/**
 * Polls for jobs that are dead because their worker never answered, and reports each of them. Runs until this
 * worker stops.
 */
export async function reportCrashes(context: WorkerContext, queue: string): Promise<void> {
  const { stopping } = context;
  const cluster = context.cluster.until(stopping);
  while (!stopping.isSet) {
    try {
      // Mark `CRASHED` as a read. A failed write makes the client ask the cluster to revoke the connection, which is
      // needless here: `CRASHED` only asks for a crashed job, and a lost or repeated answer does no harm.
      const answer = await stopping.race(cluster.ask(line(["CRASHED", queue]), { reads: true }));
      const crashed = answer?.document<Crashed | null>();
      if (crashed) {
        await inFreshContext(() => reportCrash(context, crashed));
        await cluster.ask(line(["CRASHED", queue], { reported: crashed.ticket }), { reads: true });
        continue;
      }
    } catch (error) {
      log.info(`cannot ask for the crashed jobs of ${queue}: ${error}`);
    }
    await stopping.wait(CRASH_POLL_MS);
  }
}

function reportCrash(context: WorkerContext, { record, deliveries, reason }: Crashed): Promise<void> {
  const refuse = () => {
    throw new TypeError("a dead job stores no further message or step; use the enqueue of a queue or a task");
  };
  const run = {
    signal: new AbortController().signal,
    stopping: false,
    isLastAttempt: true,
    add: refuse,
    steps: refuse,
  };
  const error = new JobCrashed(`its worker has crashed, timed out or lost its node (${reason})`);
  return reportDeath(context, new Job({ ...record, delivery: deliveries }, run), error);
}
