/** The result of a job, and the command that stores it. */

import { ERROR_HALF_CHARS } from "../forms/describe.js";
import { escaped, GROUP, option } from "../forms/line.js";
import { log } from "../forms/log.js";
import {
  type Commands,
  type Encoded,
  encodedFor,
  encodedLossless,
  type Fields,
  framed,
  RESULT_TTL,
} from "../forms/message.js";
import { LARGEST_MESSAGE_BYTES } from "../jobs/batch.js";
import { type Job, titleOf } from "../jobs/job.js";

/**
 * Encodes the handler's value as the job's result. Returns `undefined` if the job does not ask for a result, and an
 * error message if the value cannot be sent.
 */
export function resultOf(job: Job, isTask: boolean, value: unknown): Encoded | string | undefined {
  if (!(RESULT_TTL in job.headers)) return undefined;
  try {
    const result = isTask ? encodedLossless("result", value) : encodedFor(job.topic, "result", value);
    // Refuse the result here only if it exceeds the highest limit that any node can have. Otherwise send it, and let
    // the node check its configured limit.
    if (Buffer.byteLength(result[1]) <= LARGEST_MESSAGE_BYTES) return result;
    throw new RangeError(`too_large: the value has more than ${LARGEST_MESSAGE_BYTES} bytes`);
  } catch (error) {
    log.warn(`the result of ${titleOf(job)} cannot be stored: ${error}`);
    return String(error).slice(0, ERROR_HALF_CHARS) || "the value is no JSON";
  }
}

/**
 * Returns the command that finishes the job. The caller must append `count` messages, which are committed together
 * with it.
 */
export function finishCommand(
  { receipt, topic }: Fields,
  result: Encoded | string | undefined,
  count: number,
): Commands {
  if (result === undefined)
    return `${count > 0 ? `BATCH ${count} --ack` : "ACK"} ${topic} ${GROUP} --receipt ${receipt}\n`;
  const body = Array.isArray(result) ? result[1] : "";
  const about = Array.isArray(result) ? option("type", result[0]) : option("missing", escaped(result, "a cause"));
  const options = `--receipt ${receipt}${about}${option("with", count || undefined)}`;
  return framed(`DONE ${topic} ${Buffer.byteLength(body)} ${options}`, body);
}
