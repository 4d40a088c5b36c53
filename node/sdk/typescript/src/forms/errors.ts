/** The errors that the library throws, and the errors that a handler throws to retry, defer or reject its job. */

import { inspect } from "./builtins.js";
import { shareClasses } from "./copies.js";
import type { JobTypes } from "./job-types.js";

type JobHandle = JobTypes["handle"];

class Named extends Error {
  override name = this.constructor.name;
}

/** The base of all errors. */
export class WiberError extends Named {
  /** Set if `enqueueMany` failed partway: the jobs that were stored before the error. */
  declare enqueued?: JobHandle[];
}

/** No node has served the request in time. It has had no effect. */
export class Unavailable extends WiberError {}

/**
 * It is unknown whether the request took effect, and it could still take effect later. To retry safely, reuse
 * `ids`: the cluster stores each id only once.
 */
export class OutcomeUnknown extends WiberError {
  ids: string[] = [];
}

/** The cluster has refused the request, which has had no effect. */
export class Refused extends WiberError {
  /** The first word of the refusal, such as `too_large` or `topic_full`. */
  readonly code = this.message.split(/[ :]/)[0] ?? "";
  /** For a batch, the index of the message that caused the refusal. */
  index: number | undefined;
}

/** A password, a certificate or a right is missing or wrong. */
export class Denied extends Refused {}

/** The id already belongs to a different message, or the condition in `expect` or `expectKey` is not met. */
export class Conflict extends Refused {}

/** The person is blocked, is no participant of the room, or lacks a right in it. */
export class NotPermitted extends Refused {}

/**
 * The cluster cannot tell whether a message with this `seen` is a repeat. Load the newest messages, and send it with
 * the topic's newest offset if it is missing.
 */
export class UnknownSeen extends Refused {}

/**
 * Thrown in a handler when a call would make the next commit too large. That commit finishes the job or stores a
 * step. The call has no effect. If the handler does not catch this error, the job is dead at once.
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

/**
 * The job was deleted because a limit was reached. Inside a handler, the error has another meaning: the job no
 * longer belongs to this worker, and could be running elsewhere.
 */
export class JobLost extends WiberError {}

/** No result is stored for the job, and none will be: the job is unknown or has already ended. */
export class ResultMissing extends WiberError {}

/**
 * Waiting for a job timed out, but the job itself continues. Inside a handler, the error has another meaning: the
 * job has exceeded `maxRunMs`.
 */
export class TimedOut extends WiberError {}

/** Fails this attempt like any error, and sets the delay of the next one. */
export class Retry extends Named {
  readonly delayMs: number;

  constructor(delayMs: number, reason = "") {
    super(reason);
    this.delayMs = milliseconds(delayMs);
  }
}

/**
 * Throw this to run the job again after `delayMs`, without using up an attempt. With the scope `lane` or `queue`,
 * the job's whole lane or queue waits too.
 */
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
  /** `step` is the name of the step in which the job sleeps: a plain wait, or a wait for child jobs. */
  constructor(readonly step: string) {
    super(`the job sleeps in ${step}`);
  }
}

/** Makes the job a dead letter now. */
export class Reject extends Named {}

/**
 * The data is invalid for its task, step or wait.
 *
 * If an enqueue throws this error, nothing is stored. In a handler, the effect depends on the data: reading invalid
 * stored data fails only the attempt, but storing an invalid new value makes the job dead.
 */
export class InvalidData extends Reject {}

/**
 * The worker has no task with the job's name. Only this attempt fails, because a deploy could be in progress and a
 * newer worker could have the task.
 */
export class UnknownTask extends WiberError {}

/** For `onDead`: the last attempt got no answer, because its worker has crashed, timed out or lost its node. */
export class JobCrashed extends WiberError {}

/**
 * In a handler: the worker is shutting down, and its grace period is over. The job returns to the queue without
 * using up an attempt.
 */
export class WorkerStopped extends WiberError {}

shareClasses({ WiberError, Unavailable, OutcomeUnknown, Refused, Denied, Conflict, Restarted, Skipped, TimedOut });
shareClasses({ JobFailed, JobCancelled, JobLost, JobCrashed, ResultMissing, UnknownTask, WorkerStopped });
shareClasses({ Retry, Defer, Reject, InvalidData, Sleeping, TooLarge, NotPermitted, UnknownSeen });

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
