/** Job queues and a replicated log. All times are milliseconds. */

export type {
  Amended,
  ChatEvents,
  ChatMessage,
  Conversation,
  Erased,
  Imported,
  LastMessage,
  MessageJob,
  MessagePage,
  Page,
  Participant,
  Reaction,
  ReportJob,
  Right,
  Room,
  Sent,
  ShownMessage,
} from "./forms/chat.js";
export { conversation } from "./forms/conversation.js";
export * from "./forms/errors.js";
export type { Json, JsonResult } from "./forms/json.js";
export { type Logger, setLogger } from "./forms/log.js";
export { type JobOptions, Message, type MessageOptions, StoredRecord } from "./forms/message.js";
export type { Child, Children, ChildSource } from "./jobs/children.js";
export { JobHandle, type WaitOptions } from "./jobs/handle.js";
export { Job, type JoinOptions, type SignalWaitOptions } from "./jobs/job.js";
export { type DeadHook, type Middleware, type NewJob, use } from "./jobs/middleware.js";
export {
  type DelayedJob,
  type Lane,
  type LaneSettings,
  Queue,
  type QueueOptions,
} from "./jobs/queue.js";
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
} from "./jobs/records.js";
export type { Schedule, ScheduleOptions, ScheduleRun } from "./jobs/schedules.js";
export type { Schema } from "./jobs/schema.js";
export type { AnyTask, Task, TaskJobOptions, TaskOptions } from "./jobs/task.js";
export {
  type ChangeOptions,
  Chat,
  type ChatSettings,
  type MessagesOptions,
  type PageOptions,
  type ParticipantOptions,
  type SendOptions,
} from "./messages/chat.js";
export { Client, type ClientOptions, defaultClient, type Published } from "./messages/client.js";
export { type SubscribeOptions, Subscription } from "./messages/subscription.js";
export {
  type FurtherCall,
  type FurtherTokenOptions,
  type UserCall,
  type UserTokenOptions,
  userToken,
} from "./messages/token.js";
export { type ProbeOptions, type Probes, serveProbes } from "./worker/probes.js";
export { type Handler, Worker, type WorkerOptions } from "./worker/worker.js";
