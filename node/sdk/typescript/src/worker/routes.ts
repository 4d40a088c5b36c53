/** Selects the function that runs a job: the worker's single handler, or the task with the job's name. */

import { UnknownTask } from "../forms/errors.js";
import { printable } from "../forms/log.js";
import type { Job } from "../jobs/job.js";
import { type AnyTask, checkHandler, type Route } from "../jobs/task.js";

/** Returns the route of each task by name, and the fallback route for all other jobs. */
export function routesOf(queue: string, work: unknown): [named: Map<string, Route>, other: Route] {
  const named = new Map<string, Route>();
  if (!Array.isArray(work)) {
    checkHandler(work);
    if ((work as AnyTask).route?.isTask)
      throw new TypeError("a worker takes tasks in a list: new Worker(queue, [task])");
    return [named, { handler: work as Route["handler"], isTask: false }];
  }
  if (work.length === 0) throw new TypeError(`the worker of ${queue} needs at least one task`);
  for (const task of new Set<AnyTask>(work)) {
    if (!task?.route) throw new TypeError("the list of a worker has only tasks, which queue.task makes");
    if (task.queue.name !== queue)
      throw new TypeError(`the task ${task.name} belongs to ${task.queue.name}, so a worker of ${queue} cannot run it`);
    if (named.has(task.name)) throw new TypeError(`two tasks of ${queue} have the name ${task.name}; rename one`);
    named.set(task.name, task.route);
  }
  const handler = ({ name }: Job) => {
    const problem = name === undefined ? "the job has no name" : `this worker has no task ${printable(name)}`;
    throw new UnknownTask(`${problem}; the worker's tasks are ${[...named.keys()].join(", ")}`);
  };
  return [named, { handler, isTask: true }];
}
