/** Job queues and a replicated log. All times are milliseconds. */

export type { Child, Children, ChildSource } from "./children.js";
export { Client, type ClientOptions, defaultClient, type Published } from "./client.js";
export { conversation } from "./conversation.js";
export * from "./errors.js";
export { JobHandle, type WaitOptions } from "./handle.js";
export { Job, type JoinOptions, type SignalWaitOptions } from "./job.js";
export type { Json, JsonResult } from "./json.js";
export { type Logger, setLogger } from "./log.js";
export { type JobOptions, Message, type MessageOptions, StoredRecord } from "./message.js";
export { type DeadHook, type Middleware, type NewJob, use } from "./middleware.js";
export { type ProbeOptions, type Probes, serveProbes } from "./probes.js";
export {
  type DelayedJob,
  type Lane,
  type LaneSettings,
  Queue,
  type QueueOptions,
} from "./queue.js";
export type {
  Attempt,
  ChildCounts,
  JobFilter,
  JobProgress,
  JobRecord,
  JobState,
  JobStatus,
  JobStep,
  JobSummary,
  ListedJob,
  Steered,
} from "./records.js";
export type { Schedule, ScheduleOptions, ScheduleRun } from "./schedules.js";
export type { Schema } from "./schema.js";
export { type SubscribeOptions, Subscription } from "./subscription.js";
export type { AnyTask, Task, TaskJobOptions, TaskOptions } from "./task.js";
export { type UserTokenOptions, userToken } from "./token.js";
export { type Handler, Worker, type WorkerOptions } from "./worker.js";
