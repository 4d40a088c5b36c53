// The titles of chats, and their addresses.

import { otherOf, type Row } from "wiber/browser";
import { me } from "./session";

/** The user who answers by itself. */
export const ASSISTANT = "assistant";

/** Returns what the backend keeps with a group. */
export const groupOf = (row: Row | undefined) => (row?.data ?? {}) as { title?: string; owner?: string };

export const titleOf = (channel: string, row: Row | undefined) => otherOf(channel, me) ?? groupOf(row).title ?? "Group";

/** Returns the part of the page's address that opens a chat. */
export const hashOf = (channel: string) => `#${new URLSearchParams({ chat: channel })}`;
