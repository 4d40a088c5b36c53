/** Job queues and a replicated log. All times are milliseconds. */

export { Client, type ClientOptions, defaultClient, type Published } from "./client.js";
export * from "./errors.js";
export { JobHandle, type JobState } from "./handle.js";
export { Job } from "./job.js";
export { type Logger, setLogger } from "./log.js";
export { Message, type MessageOptions, StoredRecord } from "./message.js";
export {
  type Lane,
  type LaneSettings,
  type ListedJob,
  Queue,
  type QueueOptions,
  type ScheduleOptions,
} from "./queue.js";
export { type SubscribeOptions, Subscription } from "./subscription.js";
export { type Handler, Worker, type WorkerOptions } from "./worker.js";
