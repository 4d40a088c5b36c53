/** Who is in one chat: who types, who has it open, and how far the participants of a room have read. */

import { peopleOf } from "./conversation.mjs";
import { tolerate } from "./errors.mjs";
import type { Hub } from "./hub.mjs";
import type { Socket } from "./socket.mjs";
import type { Participant, Row } from "./types.mjs";
import type { News, Publication } from "./wire.mjs";

const TYPING_EVERY_MS = 2_000;
const TYPING_SHOWN_MS = 3_500;
/** A larger room has no news of its participants. */
const MAX_PARTICIPANTS = 100;

const isListable = (row: Row | undefined) => row?.allow?.includes("prs") && (row.participants ?? 0) <= MAX_PARTICIPANTS;

/** A marker starts where its person has joined, which is no receipt. */
export function participantOf({ user, read, joined_after = 0 }: Participant): Participant {
  return { user, read: read > joined_after ? read : 0, ...(joined_after > 0 && { joined_after }) };
}

/** Returns whether a person has read the message at `offset`. Nobody has read what came before they joined. */
export function hasRead({ read, joined_after = 0 }: Participant, offset: number): boolean {
  return joined_after < offset && offset <= read;
}

export class People {
  /** For each user who types, the function that cancels the end of that. */
  readonly #typists = new Map<string, () => void>();
  #typedAt = 0;
  /** The user of each connection. */
  #present = new Map<string, string>();
  /** The joins and leaves since the running load began. */
  #moves: Map<string, string | undefined> | undefined;
  #markers = new Map<string, Participant>();
  /** Whether the markers are to be loaded once the row tells that the room is small. */
  #awaitsRow = false;
  /** The markers that news have brought since the running load began. */
  #freshMarkers: Map<string, number> | undefined;
  readonly #hub: Hub;
  readonly #socket: Socket;
  readonly #channel: string;
  readonly #rowOf: () => Row | undefined;
  readonly loadParticipants: () => void;

  constructor(hub: Hub, socket: Socket, channel: string, rowOf: () => Row | undefined) {
    this.#rowOf = rowOf;
    this.#hub = hub;
    this.#socket = socket;
    this.#channel = channel;
    this.loadParticipants = hub.throttled(250, () => void this.#loadMarkers());
  }

  get typing(): string[] {
    return [...this.#typists.keys()];
  }

  get present(): string[] {
    return [...new Set(this.#present.values())].filter((user) => user !== this.#socket.status.user).sort();
  }

  participants(row: Row | undefined): Participant[] {
    const markers = new Map(isListable(row) ? this.#markers : []);
    if (typeof row?.with === "string") {
      const me = this.#socket.status.user ?? "";
      markers.set(row.with, { user: row.with, read: row.read_by_other ?? 0 }).set(me, { user: me, read: row.read });
    }
    return Array.from(markers.values(), participantOf).sort((one, other) => (one.user < other.user ? -1 : 1));
  }

  /** A repeat would come too late, so a failure is dropped. */
  type(): void {
    if (this.#socket.status.state !== "connected" || Date.now() - this.#typedAt < TYPING_EVERY_MS) return;
    this.#typedAt = Date.now();
    this.#socket.client
      .rpc("typing", { channel: this.#channel })
      .catch((cause) => this.#hub.isClosed || console.debug("wiber: typing:", cause));
  }

  receive({ info, tags }: Publication): void {
    const user = info?.user ?? "";
    const isTyping = tags?.event === "typing";
    if (tags?.quiet || (isTyping && user === this.#socket.status.user)) return;
    if (user === this.#socket.status.user) this.#typedAt = 0;
    this.#typists.get(user)?.();
    const end = () => {
      this.#typists.delete(user);
      this.#hub.changed();
    };
    if (isTyping) this.#typists.set(user, this.#hub.after(TYPING_SHOWN_MS, end));
    else end();
  }

  /** Without `user`, the connection has left. */
  move(client: string, user?: string): void {
    this.#moves?.set(client, user);
    if (user === undefined) this.#present.delete(client);
    else this.#present.set(client, user);
    this.#hub.changed();
  }

  hear({ type, user, offset }: News): void {
    if (type === "joined" || type === "left" || type === "deleted") this.loadParticipants();
    if (type !== "read" || !user) return;
    this.#freshMarkers?.set(user, offset);
    const earlier = this.#markers.get(user);
    if (earlier) earlier.read = Math.max(earlier.read, offset);
  }

  rowArrived(): void {
    if (this.#awaitsRow) void this.#loadMarkers();
  }

  forgetPresence(): void {
    this.#present.clear();
    this.#moves = undefined;
  }

  async loadPresence(): Promise<void> {
    const moves = new Map<string, string | undefined>();
    this.#moves = moves;
    const answer = await this.#socket.retried(() => this.#socket.client.presence(this.#channel)).catch(tolerate);
    if (this.#moves !== moves) return;
    this.#moves = undefined;
    this.#present = new Map(Object.values(answer?.clients ?? {}).map(({ client, user }) => [client, user]));
    for (const [client, user] of moves) this.move(client, user);
    this.#hub.changed();
  }

  async #loadMarkers(): Promise<void> {
    if (peopleOf(this.#channel) || !this.#socket.mayCall("participants")) return;
    this.#awaitsRow = !isListable(this.#rowOf());
    if (this.#awaitsRow) return;
    const fresh = new Map<string, number>();
    this.#freshMarkers = fresh;
    const page = await this.#socket
      .call("participants", { channel: this.#channel, limit: MAX_PARTICIPANTS })
      .catch(tolerate);
    if (this.#freshMarkers !== fresh) return;
    this.#freshMarkers = undefined;
    const participants = page && !page.next_after ? page.participants : [];
    for (const each of participants) each.read = Math.max(each.read, fresh.get(each.user) ?? 0);
    this.#markers = new Map(participants.map((each) => [each.user, each]));
    this.#hub.changed();
  }
}
