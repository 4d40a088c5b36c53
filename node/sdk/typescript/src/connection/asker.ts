/** The interface for sending requests to a cluster, and the options of a request. */

import type { Commands } from "../forms/message.js";
import type { Latch } from "../forms/time.js";
import type { Answer } from "./connection.js";

export interface AskOptions {
  /** The number of final lines. */
  count?: number;
  /**
   * Whether the commands change state. If so, a failed request throws `OutcomeUnknown` when one of its attempts got
   * no answer, because that attempt could still take effect.
   *
   * An error with a code listed in `final` is thrown unchanged, because it proves that no attempt took effect.
   */
  changes?: boolean;
  final?: string[];
  /** The declarations of the queues that the commands need. */
  needs?: (string | undefined)[];
  /** Whether the commands add jobs to the queues in `needs`. If so, a queue that has been deleted is declared again. */
  stores?: boolean;
  /**
   * Marks the commands as reads. After an unanswered change, the client tells the cluster to refuse that
   * connection's commands. An unanswered read is harmless, so this is skipped.
   */
  reads?: boolean;
  /** If a node fails with an error that contains this text, the request throws `Unavailable` instead of retrying. */
  failsAt?: string;
  /** If set, the commands are sent only to the cluster with this id. The request fails if that cluster was replaced. */
  cluster?: string;
  /** Once this latch is set, a failed attempt is not retried, and its `NodeFailed` is thrown. */
  until?: Latch;
}

/** Sends requests to a cluster. `Cluster` describes the method. */
export interface Asker {
  ask(commands: Commands | ((cluster: string) => string), asking?: AskOptions): Promise<Answer>;
}
