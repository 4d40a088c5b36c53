/** The parts of a page's global object that the library uses. Node and React Native lack most of them. */

import type { MessageStorage } from "./types.mjs";

type Events = Pick<EventTarget, "addEventListener" | "removeEventListener">;

export interface TabChannel {
  /** A message is the name of a user who has signed out, if their tab knows it. */
  onmessage: ((event: { data: string | undefined }) => void) | null;
  postMessage(user: string | undefined): void;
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
