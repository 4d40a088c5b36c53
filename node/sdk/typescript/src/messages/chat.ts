/** A chat as its backend sees it: conversations, rooms, blocks, and erasing users. */

import type { Answer } from "../connection/connection.js";
import { inspect } from "../forms/builtins.js";
import {
  type Amended,
  type ChatMessage,
  type Conversation,
  type ConversationFields,
  conversationOf,
  type Erased,
  type Imported,
  type MessagePage,
  type MessagePageFields,
  messageOf,
  messagePageOf,
  type Page,
  type Participant,
  type ParticipantFields,
  participantOf,
  type Right,
  type Room,
  type Sent,
} from "../forms/chat.js";
import { keepLongIntegers } from "../forms/chat-data.js";
import { codeOf, OutcomeUnknown, Refused } from "../forms/errors.js";
import { checkedNames, line, newId, oneTopic, refuseOthers, word } from "../forms/line.js";
import { StoredRecord } from "../forms/message.js";
import { sleep } from "../forms/time.js";
import {
  anObject,
  anyone,
  call,
  cursor,
  flag,
  jsonOf,
  named,
  optional,
  type PageOptions,
  paging,
  whole,
} from "./chat-arguments.js";
import { type Client, defaultClient } from "./client.js";

export type { PageOptions };

const RIGHTS: Right[] = ["sub", "pub", "hst", "prs"];
const MAX_OFFSET = "18446744073709551615";
/** The largest page of conversations that a node returns. */
const MAX_CONVERSATIONS = 200;
/** A node takes no longer line. */
const MAX_IMPORT_BYTES = 1 << 20;

export interface SendOptions {
  /** Within ten minutes, a message with the same id is stored once. The default is a new id. */
  id?: string | number;
  /**
   * The newest offset that the sender had read when writing. Later messages stay unread, and a repeat with the same
   * `id` and `seen` is recognised however late it comes, or else throws `UnknownSeen`. The default is none.
   */
  seen?: number;
  /** A quiet message is never unread, and never the last line of a list. */
  quiet?: boolean;
}

export interface ChangeOptions extends Pick<SendOptions, "id" | "seen"> {
  /** The `epoch` of the page from which the offset comes. The default accepts any history. */
  epoch?: string;
}

export interface MessagesOptions {
  /** Shows what this person may see, and marks their reactions as `mine`. The default shows all messages. */
  user?: string;
  /** The maximum number of messages, up to 300. The default is 50. */
  limit?: number;
  /** Returns the messages below this offset. The default is the newest messages. */
  before?: number | undefined;
  /** Returns the messages above this offset. The default is none. */
  after?: number | undefined;
  /** Returns the message at this offset, in the middle of its neighbours. The default is none. */
  around?: number | undefined;
  /** The `epoch` of the page from which the offset comes. The default accepts any history. */
  epoch?: string;
}

export interface ParticipantOptions {
  /** What the person may do in the room. A newcomer gets all four rights by default. */
  allow?: readonly Right[];
  /** With "all", the person also sees the messages from before they joined. A newcomer gets "since_joining". */
  history?: Participant["history"];
}

export interface ChatSettings {
  /** A muted row keeps its `unread`, but does not add to `unreadTotal`. The default keeps the setting. */
  muted?: boolean;
  /** A hidden row leaves the user's own list and the total until the next message. The default keeps the setting. */
  hidden?: boolean;
  /** Up to 256 bytes of JSON for your application. `null` removes them. The default keeps them. */
  own?: unknown;
}

/**
 * The conversations and rooms of an application's users. A `topic` is the name of a room, or the result of the function
 * `conversation`.
 *
 * The caller acts for any person, so it must authenticate its users. Every change is safe to repeat. A method that
 * returns whether it changed something can return `false` after a failover, because its own first try made the change.
 */
export class Chat {
  readonly #client: Client | undefined;

  /** The default `client` is the one for the address in `WIBER_ADDR`. */
  constructor({ client, ...others }: { client?: Client } = {}) {
    refuseOthers(others, "a chat");
    this.#client = client;
  }

  /**
   * Stores a text or a JSON value as a message of `sender`, and moves the sender's read marker. Throws `NotPermitted`
   * if the sender is blocked, is no participant, or lacks the right `pub`.
   */
  async send(topic: string, sender: string, data: unknown, options: SendOptions = {}): Promise<Sent> {
    const { id: givenId, seen, quiet = false, ...others } = anObject(options);
    refuseOthers(others, "a send");
    const id = givenId === undefined ? newId() : word(givenId, "an id");
    const head = line(["SEND", oneTopic(topic), named(sender), id], {
      seen: optional(seen),
      quiet: flag(quiet, "quiet"),
    });
    const answer = await this.#change(`${head.slice(0, -1)} ${jsonOf(topic, data)}\n`).catch((error) => {
      throw error instanceof OutcomeUnknown ? Object.assign(error, { ids: [id] }) : error;
    });
    return { id, offset: Number(answer.word(3)), duplicate: answer.word(1) === "duplicate" && givenId !== undefined };
  }

  /**
   * Replaces the data of a message. With `user`, it must be that person's message. Throws `Refused` with the code
   * `no_such_message` if the message is gone.
   */
  async edit(
    topic: string,
    offset: number,
    data: unknown,
    options: ChangeOptions & { user?: string } = {},
  ): Promise<Amended> {
    const { user, ...change } = anObject(options);
    const keys = { channel: oneTopic(topic), offset: whole(offset), user: anyone(user) };
    return this.#amend("edit", keys, change, `"data":${jsonOf(topic, data)}`);
  }

  /** Adds a person's reaction to a message, such as an emoji. `on: false` takes it back. */
  async react(
    topic: string,
    offset: number,
    person: string,
    key: string,
    options: ChangeOptions & { on?: boolean } = {},
  ): Promise<Amended> {
    const { on = true, ...change } = anObject(options);
    const keys = { channel: oneTopic(topic), offset: whole(offset), user: anyone(person), key };
    return this.#amend("react", keys, change, `"on":${flag(on, "on")}`);
  }

  /**
   * Returns a page of messages as people see them: with their newest data and their reactions, and without quiet
   * records. Give at most one of `before`, `after` and `around`.
   */
  async messages<Data = unknown>(topic: string, options: MessagesOptions = {}): Promise<MessagePage<Data>> {
    const { user, limit, before, after, around, epoch, ...others } = anObject(options);
    refuseOthers(others, "a page of messages");
    const window = {
      limit: optional(limit),
      before: optional(before),
      after: optional(after),
      around: optional(around),
    };
    const keys = { channel: oneTopic(topic), user: anyone(user), epoch, ...window };
    const answer = await this.#read(call("messages", keys));
    return messagePageOf(answer.document<MessagePageFields>()) as MessagePage<Data>;
  }

  /** Returns up to 200 of a person's conversations and rooms. The one with the newest message comes first. */
  async conversations(person: string, options: PageOptions = {}): Promise<Page<Conversation>> {
    return this.#list(person, { ...paging(options, cursor), rooms: true });
  }

  /** Returns one row of a person's list, or `null` if the list lacks `topic`. */
  async conversation(topic: string, person: string): Promise<Conversation | null> {
    return (await this.#list(person, { topic: oneTopic(topic), rooms: true })).items[0] ?? null;
  }

  /**
   * Records that `person` has read up to `offset`, by default everything. Returns the marker, which never moves back or
   * past the end.
   */
  async markRead(topic: string, person: string, offset?: number): Promise<number> {
    const answer = await this.#change(line(["MARK", oneTopic(topic), named(person), optional(offset) ?? MAX_OFFSET]));
    return Number(answer.word(2));
  }

  /**
   * Returns the newest `limit` messages below the offset `before`, oldest first, with quiet ones, edits, reactions and the
   * notices of deletions. It applies no participant's rights. To page backwards, pass the `offset` of a page's first message as
   * `before`, until a page is empty.
   */
  async history<Data = unknown>(
    topic: string,
    options: { before?: number | undefined; limit?: number } = {},
  ): Promise<ChatMessage<Data>[]> {
    const { before, limit = 50, ...others } = anObject(options);
    refuseOthers(others, "a history");
    const { records } = await this.#read(
      line(["READ", oneTopic(topic)], { last: whole(limit), before: optional(before) }),
    );
    return records.map((fields) => messageOf(new StoredRecord(fields)) as ChatMessage<Data>);
  }

  /** Returns the message that a job of `--app-queue` names, or `null` if it was deleted. */
  async message<Data = unknown>(topic: string, offset: number): Promise<ChatMessage<Data> | null> {
    const [found] = await this.history<Data>(topic, { before: whole(offset) + 1, limit: 1 });
    return found?.offset === offset ? found : null;
  }

  /** Deletes a message, and appends a notice of that. Returns `false` if it was deleted already. */
  async deleteMessage(topic: string, offset: number): Promise<boolean> {
    return this.#hasChanged("DELETE", oneTopic(topic), whole(offset));
  }

  /**
   * Adds a person to a room, or changes their options. An option that is left out stays as it is. The first call for a
   * topic makes it a room.
   */
  async addParticipant(room: string, person: string, options: ParticipantOptions = {}): Promise<Participant> {
    const { allow, history, ...others } = anObject(options);
    refuseOthers(others, "a participant");
    if (history !== undefined && !["all", "since_joining"].includes(history))
      throw new RangeError(`history is "all" or "since_joining", not ${inspect(history)}`);
    const rights = allow === undefined ? undefined : checkedNames(allow, RIGHTS, "allow").join() || "none";
    const terms = { allow: rights, history };
    return participantOf((await this.#change(line(["ROOM ADD", oneTopic(room), named(person)], terms))).document());
  }

  /** Removes a person from a room. Returns `false` if they were not in it. */
  async removeParticipant(room: string, person: string): Promise<boolean> {
    return this.#hasChanged("ROOM REMOVE", oneTopic(room), named(person));
  }

  /** Deletes a room with its messages, its data and its list of participants. Refuses any other topic. */
  async deleteRoom(room: string): Promise<void> {
    await this.roomData(room);
    await this.#change(line(["TOPIC", oneTopic(room)], { delete: true, id: newId() }));
  }

  /** Returns up to 1,000 of a room's participants, sorted by name. `count` is the number on all pages. */
  async participants(room: string, options: PageOptions = {}): Promise<Page<Participant> & { count: number }> {
    const where = paging(options, named);
    const answer = await this.#read(line(["ROOM LIST", oneTopic(room)], where));
    const page = answer.document<Paged & { participants: ParticipantFields[]; count: number }>();
    return { items: page.participants.map(participantOf), nextAfter: page.next_after, count: page.count };
  }

  /** Returns a page of all rooms, sorted by name. */
  async rooms(options: PageOptions = {}): Promise<Page<Room>> {
    const answer = await this.#read(line(["ROOMS"], paging(options, cursor)));
    const page = answer.document<Paged & { rooms: { room: string; participants: number; high_watermark: number }[] }>();
    return {
      items: page.rooms.map((of) => ({
        topic: of.room,
        participants: of.participants,
        highWatermark: of.high_watermark,
      })),
      nextAfter: page.next_after,
    };
  }

  /**
   * Gives a room up to 1 KiB of JSON, such as a title, and makes the topic a room. `null` removes the data. Returns
   * `false` if nothing has changed.
   */
  async setRoomData(room: string, data: unknown): Promise<boolean> {
    const keys = `{"room":${JSON.stringify(oneTopic(room))},"data":${jsonOf(room, data)}}`;
    return (await this.#change(`CALL set_room ${keys}\n`)).word(2) === "true";
  }

  /** Returns what `setRoomData` has stored, or `null`. Nothing checks that it is a `Data`. */
  async roomData<Data = unknown>(room: string): Promise<Data | null> {
    return (await this.#read(call("room", { room: oneTopic(room) }))).document<{ data: Data | null }>().data;
  }

  /** Changes a person's settings for one row of their list. Returns `false` if nothing has changed. */
  async setChat(topic: string, person: string, settings: ChatSettings): Promise<boolean> {
    const { muted, hidden, own, ...others } = anObject(settings);
    refuseOthers(others, "the settings of a chat");
    const keys = { channel: oneTopic(topic), user: anyone(person), muted, hidden, own };
    return (await this.#change(call("set", keys))).word(2) === "true";
  }

  /** Returns the number for a person's badge: their unread messages outside muted and hidden rows, up to 1,000. */
  async unreadTotal(person: string): Promise<number> {
    const answer = await this.#read(call("unread_total", { user: anyone(person) }));
    return answer.document<{ unread_total: number }>().unread_total;
  }

  /**
   * Adds a job named "report" with all versions of a message that `person` can see. A missing `queue` is declared.
   * Returns `false` if their report of this version is in the queue already.
   */
  async report(
    topic: string,
    offset: number,
    person: string,
    reason: string,
    options: { queue: string } & Pick<ChangeOptions, "epoch">,
  ): Promise<boolean> {
    const { queue, epoch, ...others } = anObject(options);
    refuseOthers(others, "a report");
    const keys = { channel: oneTopic(topic), offset: whole(offset), user: anyone(person), reason, queue, epoch };
    const answer = await this.#change(call("report", keys)).catch(async (error) => {
      if (codeOf(error) !== "no_such_queue") throw error;
      await this.#change(line(["QUEUE", word(queue, "the name of a queue")]));
      return this.#change(call("report", keys));
    });
    return !answer.document<{ duplicate: boolean }>().duplicate;
  }

  /**
   * Returns a page of the lines that `wiber chats export` writes: everything, or what `user` can see. A page can be
   * empty although more follow. A whole number that JavaScript would round comes as `JSON.rawJSON`, so that it is
   * written and imported unchanged.
   */
  async export(options: { user?: string } & Pick<PageOptions, "after"> = {}): Promise<Page<Record<string, unknown>>> {
    const { user, after, ...others } = anObject(options);
    refuseOthers(others, "an export");
    const answer = await this.#read(call("export", { user: anyone(user), after }));
    const page = answer.document<Paged & { lines: Record<string, unknown>[] }>(keepLongIntegers);
    return { items: page.lines, nextAfter: page.next_after };
  }

  /**
   * Imports whole chats from lines in the form of `export`, as objects or as their texts: at most 1 MB, 10,000 lines and
   * about 30 chats. Throws `Refused`, and stores nothing, if a line has a mistake. `dryRun` only returns all mistakes.
   */
  async importChats(lines: readonly (object | string)[], options: { dryRun?: boolean } = {}): Promise<Imported> {
    const { dryRun = false, ...others } = anObject(options);
    refuseOthers(others, "an import");
    if (!Array.isArray(lines)) throw new TypeError('lines is an array, such as text.split("\\n")');
    const command = call("import", { lines, dry_run: flag(dryRun, "dryRun") });
    if (Buffer.byteLength(command) > MAX_IMPORT_BYTES)
      throw new RangeError("one call imports at most 1 MB; pass fewer chats, or use `wiber chats import`");
    return (await (dryRun ? this.#read(command) : this.#change(command))).document();
  }

  /** Returns up to 1,000 names of those whom `person` blocks, sorted. */
  async blocks(person: string, options: PageOptions = {}): Promise<Page<string>> {
    const answer = await this.#read(call("blocks", { user: anyone(person), ...paging(options, String) }));
    const page = answer.document<Paged & { blocks: string[] }>();
    return { items: page.blocks, nextAfter: page.next_after };
  }

  /** Stops `other` from writing to `person`, except in rooms. Returns `false` if `other` was blocked already. */
  async block(person: string, other: string): Promise<boolean> {
    return this.#hasChanged("BLOCK", named(person), named(other));
  }

  /** Lets `other` write to `person` again. Returns `false` if `other` was not blocked. */
  async unblock(person: string, other: string): Promise<boolean> {
    return this.#hasChanged("UNBLOCK", named(person), named(other));
  }

  /**
   * Makes all gateways close a user's sockets, and refuse the user's tokens so far. Takes up to a second, so that a
   * token which is signed afterwards is valid.
   */
  async removeUser(person: string): Promise<void> {
    const [removal] = (await this.#change(line(["REMOVE", named(person)]))).document<[{ at_ms: number }]>();
    // A token's `iat` has only whole seconds, and a timer can fire a millisecond early.
    await sleep(1_001 - (removal.at_ms % 1_000));
  }

  /**
   * Deletes a person's conversations with both sides' messages, removes the person from all rooms, and drops the blocks
   * by and against them. With `rooms`, also deletes what the person wrote in rooms.
   *
   * Call `removeUser` first. If a conversation is protected against deletion, the call erases all others, and then
   * throws `Refused` with the code `delete_denied`.
   */
  async eraseUser(person: string, options: { rooms?: boolean } = {}): Promise<Erased> {
    const { rooms = false, ...others } = anObject(options);
    refuseOthers(others, "eraseUser");
    const command = line(["ERASE", named(person)], { messages: flag(rooms, "rooms") });
    // `REMOVED` needs the right to read all topics. Without that right, the list would silently omit conversations.
    await this.#read(line(["REMOVED", named(person)]));
    const counts = await this.#eraseRows(command);
    return { conversations: await this.#deleteConversations(person), ...counts };
  }

  /** `last` is the last key of the call with its value, as JSON. */
  async #amend(name: string, keys: object, options: ChangeOptions, last: string): Promise<Amended> {
    const { id: givenId, seen, epoch, ...others } = options;
    refuseOthers(others, `a call of ${name}`);
    const id = givenId === undefined ? newId() : word(givenId, "an id");
    const first = JSON.stringify({ ...keys, id, seen: optional(seen), epoch }).slice(0, -1);
    const answer = await this.#change(`CALL ${name} ${first},${last}}\n`).catch((error) => {
      throw error instanceof OutcomeUnknown ? Object.assign(error, { ids: [id] }) : error;
    });
    const { offset, duplicate } = answer.document<Amended>();
    return { offset, duplicate: duplicate && givenId !== undefined };
  }

  async #eraseRows(command: string): Promise<Omit<Erased, "conversations">> {
    const counts = { rooms: 0, blocks: 0, messages: 0 };
    for (let hasMore = true; hasMore;) {
      const step = (await this.#change(command)).document<typeof counts & { more: boolean }>();
      for (const name of ["rooms", "blocks", "messages"] as const) counts[name] += step[name];
      hasMore = step.more;
    }
    return counts;
  }

  async #deleteConversations(person: string): Promise<number> {
    const deleted = new Set<string>();
    let protectedTopic: string | undefined;
    const remove = async ({ topic }: Conversation) => {
      try {
        await this.#change(line(["TOPIC", topic], { delete: true, id: newId() }));
        deleted.add(topic);
      } catch (error) {
        if (codeOf(error) !== "delete_denied") throw error;
        protectedTopic = topic;
      }
    };
    // A new message moves its conversation to the top of the list, where the first pass can miss it.
    for (let pass = 0; pass < 2; pass++) {
      let after: string | undefined;
      do {
        const page = await this.#list(person, { after, limit: MAX_CONVERSATIONS });
        await Promise.all(page.items.map(remove));
        after = page.nextAfter ?? undefined;
      } while (after);
    }
    if (protectedTopic)
      throw new Refused(`delete_denied: ${protectedTopic} is protected against deletion; allow that, and erase again`);
    return deleted.size;
  }

  async #list(person: string, options: Record<string, unknown>): Promise<Page<Conversation>> {
    const answer = await this.#read(line(["CONVERSATIONS", named(person)], options));
    const page = answer.document<Paged & { conversations: ConversationFields[] }>();
    return { items: page.conversations.map(conversationOf), nextAfter: page.next_after };
  }

  async #hasChanged(...words: (string | number)[]): Promise<boolean> {
    return (await this.#change(line(words))).word(2) === "true";
  }

  #change(command: string): Promise<Answer> {
    return (this.#client ?? defaultClient()).cluster.ask(command, { changes: true });
  }

  #read(command: string): Promise<Answer> {
    return (this.#client ?? defaultClient()).cluster.ask(command, { reads: true });
  }
}

interface Paged {
  next_after: string | null;
}
