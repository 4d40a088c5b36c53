/** The parts of a page's global object that the library uses. Node and React Native lack most of them. */

import type { MessageStorage } from "./types.mjs";

type Events = Pick<EventTarget, "addEventListener" | "removeEventListener">;

export interface TabChannel {
  onmessage: (() => void) | null;
  postMessage(message: string): void;
  close(): void;
  /** Only Node has this. */
  unref?(): void;
}

export const page = globalThis as unknown as Partial<Events> & {
  window?: unknown;
  document?: Events & { hidden: boolean };
  localStorage?: MessageStorage;
  BroadcastChannel?: new (name: string) => TabChannel;
};
