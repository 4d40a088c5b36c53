/**
 * Checks the types that `tsc --strict` must infer, and the code that it must reject. This file is compiled but
 * never run.
 */

import { type Job, type JobHandle, type Json, Queue, type Task, WiberError, Worker, type WorkerOptions } from "wiber";
import { z } from "zod";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false;
declare function typeOf<Found>(value: Found): { is<Wanted>(proof: Same<Found, Wanted>): void };

interface Mail {
  to: string;
  copies?: readonly string[];
  replies?: Mail[];
  extra?: Record<string, unknown>;
  pair?: [number, { kind: "a" } | { kind: "b"; detail: unknown }];
}

const queue = new Queue("q");
const send = queue.task("send", async (mail: Mail, job) => ({ to: mail.to, at: [job.time] }), {
  onDead: (job) => typeOf(job.data).is<Mail>(true),
});
typeOf(await (await send.enqueue({ to: "a" })).result()).is<{ to: string; at: string[] }>(true);
typeOf(await send({ to: "a" })).is<{ to: string; at: Date[] }>(true);
// @ts-expect-error: a wrong type
send.enqueue({ to: 7 });
// @ts-expect-error: no data
send.enqueue();
// @ts-expect-error: a time without its unit
send.message({ to: "a" }, { delay: 5 });
// @ts-expect-error: a string would arrive
queue.task("date", (data: { list: { at?: Date }[] }) => data);
// @ts-expect-error: JSON turns a `Set` into an empty object
queue.task("map", (data: { seen: Set<string> }) => data);

const remind = queue.task("remind", (data) => typeOf(data).is<{ at: Date; count: number }>(true), {
  schema: z.object({ at: z.coerce.date<Date>(), count: z.number().default(1) }),
  onDead: (job) => typeOf(job.data.at).is<string>(true),
});
typeOf(await remind.enqueue({ at: new Date() })).is<JobHandle<null>>(true);
// @ts-expect-error: not the schema's input
remind.enqueue({ at: new Date(), count: "1" });
// @ts-expect-error: not the schema's output
queue.task("other", (data: string) => data, { schema: z.number() });

const tick = queue.task("tick", (): number | undefined => 1);
typeOf(await tick.enqueue()).is<JobHandle<number | null>>(true);
// @ts-expect-error: it takes no data
tick.enqueue(1);
queue.task("optional", (days?: number) => days, { cron: "@daily" }).enqueue();
queue.task("defaulted", (days) => days, { cron: "@daily", schema: z.number().default(7) }).message();
queue.task("nightly", () => {}, { cron: "@daily", onDead: (job) => job.id }).enqueue();
// @ts-expect-error: the jobs of a cron have no data
queue.task("needy", (mail: Mail) => mail, { cron: "@daily" });
export const later = <Input,>(task: Task<Input>, data: Input) => task.enqueue(data, { delayMs: 5 });
later(send, { to: "a" });
queue.task("own", (mail: Json<{ at: Date }>) => typeOf(mail.at).is<string>(true));

new Worker(queue, [send, remind, tick]);
// @ts-expect-error: no task
new Worker(queue, [() => {}]);

const options: WorkerOptions = { concurrency: 2 };
const worker = new Worker(new Queue<Mail>("q"), (job) => typeOf(job).is<Job<Mail>>(true), options);
process.on("SIGTERM", worker.stop.bind(worker));
export const all: Worker[] = [worker];

queue.task("steps", async (_, job) => {
  typeOf(await job.step("a", async () => ({ at: new Date() }))).is<{ at: string }>(true);
  typeOf(await job.step("b", () => {})).is<null>(true);
  typeOf(await job.step("c", () => new Date(), { schema: z.coerce.date() })).is<Date>(true);
  typeOf(await job.wait("d")).is<unknown>(true);
  typeOf(await job.wait<{ at: Date }>("e", { timeoutMs: 5 })).is<{ at: string } | null>(true);
  typeOf(await job.wait("f", { schema: z.coerce.date() })).is<Date | null>(true);
  const mixed = await job.join("g", [send.message({ to: "a" }), tick.message()]);
  typeOf(await mixed.results()).is<({ to: string; at: string[] } | number | null)[]>(true);
  // @ts-expect-error: a step needs a function; this direct call would be repeated in every run of the handler
  job.step("h", send({ to: "a" }));
  // @ts-expect-error: this job is enqueued already
  job.join("i", [tick.enqueue()]);
});

type ReleasedState = "delayed" | "waiting" | "running" | "retrying" | "dead" | "done" | "cancelled" | "lost";
typeOf(await queue.job(1).state()).is<ReleasedState | undefined>(true);
typeOf(await queue.counts()).is<Record<ReleasedState, number>>(true);
typeOf(new WiberError().enqueued).is<JobHandle[] | undefined>(true);
