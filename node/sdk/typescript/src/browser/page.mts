/** The parts of a page's global object that the library uses. Node lacks most of them. */

import type { MessageStorage } from "./types.mjs";

type Events = Pick<EventTarget, "addEventListener" | "removeEventListener">;

export const page = globalThis as Partial<Events> & {
  window?: unknown;
  document?: Events & { hidden: boolean };
  localStorage?: MessageStorage;
};
