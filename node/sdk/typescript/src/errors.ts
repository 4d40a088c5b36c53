/** What can go wrong, and the errors with which a handler steers its job. */

import { inspect } from "./builtins.js";
import { shareClasses } from "./copies.js";
import type { JobHandle } from "./handle.js";

class Named extends Error {
  override name = this.constructor.name;
}

/** The base of all errors. */
export class WiberError extends Named {
  /** After `enqueueMany`, the first jobs, which were stored before the error. */
  declare enqueued?: JobHandle[];
}

/** No node has served the request in time. It has had no effect. */
export class Unavailable extends WiberError {}

/** The request may have taken effect, or may still do so. A repeat with the same `ids` is stored once. */
export class OutcomeUnknown extends WiberError {
  ids: string[] = [];
}

/** The cluster has refused the request, which has had no effect. */
export class Refused extends WiberError {
  /** The first word of the refusal, such as `too_large` or `topic_full`. */
  readonly code = this.message.split(/[ :]/)[0] ?? "";
  /** In a batch, the place of the message that is the cause. */
  index: number | undefined;
}

/** A password, a certificate or a right is missing or wrong. */
export class Denied extends Refused {}

/** The id was used for another message, or `expect` or `expectKey` does not hold. */
export class Conflict extends Refused {}

/**
 * In a handler: this call would exceed the limits of the commit that ends the job or stores the step, and has added
 * nothing. If the error is not caught, the job is dead at once.
 */
export class TooLarge extends Refused {}

/** The cluster was restored, or the topic began at offset 1 again. The subscription can go on. */
export class Restarted extends WiberError {}

/** Records were deleted before the subscription reached them. The subscription can go on. */
export class Skipped extends WiberError {}

/** The job is a dead letter. The message has its last error. */
export class JobFailed extends WiberError {
  /** The kind of that error, such as `TypeError`, if the worker has named it. */
  declare kind?: string;
}

/** The job was cancelled, replaced or purged. */
export class JobCancelled extends WiberError {
  /** The id of the job that has replaced it. */
  declare successor?: string;
}

/** A limit has deleted the job. In a handler: the job no longer belongs to this worker, and may run elsewhere. */
export class JobLost extends WiberError {}

/** The job is unknown or has ended, and its result is not stored. */
export class ResultMissing extends WiberError {}

/** A wait has ended, but the job goes on. In a handler: the job has run for `maxRunMs`. */
export class TimedOut extends WiberError {}

/** Fails this attempt like any error, and sets the delay of the next one. */
export class Retry extends Named {
  readonly delayMs: number;

  constructor(delayMs: number, reason = "") {
    super(reason);
    this.delayMs = milliseconds(delayMs);
  }
}

/** Runs the job again after `delayMs`, without counting this attempt. The scope says what else waits until then. */
export class Defer extends Named {
  readonly delayMs: number;

  constructor(
    delayMs: number,
    readonly scope: "job" | "lane" | "queue" = "job",
  ) {
    super(`deferred for ${delayMs} ms`);
    if (!["job", "lane", "queue"].includes(scope))
      throw new RangeError(`the scope is job, lane or queue, not ${scope}`);
    this.delayMs = milliseconds(delayMs);
  }
}

/**
 * Ends a handler's run when its job goes to sleep in `job.wait` or `job.join`. It is not a failure, so a `catch`
 * must throw it again.
 */
export class Sleeping extends Named {
  /** `step` is the name of the wait or the join. */
  constructor(readonly step: string) {
    super(`the job sleeps in ${step}`);
  }
}

/** Makes the job a dead letter now. */
export class Reject extends Named {}

/**
 * The data does not fit its task, step or wait. An enqueue then stores nothing. If stored data does not fit, the
 * attempt fails. If a new value does not fit, the job is dead.
 */
export class InvalidData extends Reject {}

/** The worker has no task with the job's name. That fails only the attempt, because a deploy may be half done. */
export class UnknownTask extends WiberError {}

/** For `onDead`: the last attempt got no answer, because its worker has crashed, timed out or lost its node. */
export class JobCrashed extends WiberError {}

/** In a handler: the grace time of a shutdown is over. The job goes back without losing an attempt. */
export class WorkerStopped extends WiberError {}

shareClasses({ WiberError, Unavailable, OutcomeUnknown, Refused, Denied, Conflict, Restarted, Skipped, TimedOut });
shareClasses({ JobFailed, JobCancelled, JobLost, JobCrashed, ResultMissing, UnknownTask, WorkerStopped });
shareClasses({ Retry, Defer, Reject, InvalidData, Sleeping, TooLarge });

/** @internal */
export function milliseconds<T extends number | undefined>(time: T): T {
  if (time === undefined) return time;
  if (!(Number.isFinite(time) && time >= 0))
    throw new RangeError(`a time is a number of milliseconds from 0 up, not ${inspect(time)}`);
  return Math.ceil(time) as T;
}

/** @internal Returns the code of a refusal, and "" for any other error. */
export function codeOf(error: unknown): string {
  return error instanceof Refused ? error.code : "";
}
