"""A chat as its backend sees it: conversations, rooms, blocks, and erasing users."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Literal, get_args

from ..connections.connection import Answer
from ..connections.threads import blocking, on_loop
from ..forms.chat import (
    Amended,
    ChatMessage,
    Conversation,
    Erased,
    Imported,
    MessagePage,
    Page,
    Participant,
    ParticipantPage,
    Right,
    Room,
    Sent,
    conversation_of,
    imported_of,
    message_of,
    message_page_of,
    participant_of,
)
from ..forms.errors import OutcomeUnknown, Refused
from ..forms.message import line, new_id, one_topic, word
from .chat_arguments import (
    as_json,
    call_keys,
    call_line,
    checked_flag,
    cursor,
    data_json,
    import_json,
    optional,
    person_word,
    whole,
)
from .client import Client, default_client
from .people import check_person, checked_names

_RIGHTS: tuple[Right, ...] = get_args(Right)
_MAX_OFFSET = 2**64 - 1
#: The largest page of conversations that a node returns.
_MAX_CONVERSATIONS = 200
#: A node takes no longer line.
_MAX_IMPORT_BYTES = 1 << 20
#: The default of an argument for which `None` is a value.
_KEEP: Any = object()


class Chat:
    """The conversations and rooms of an application's users. A `topic` is the name of a room, or the result of
    `wiber.conversation`.

    The caller acts for any person, so it must authenticate its users. Every change is safe to repeat. A method that
    returns whether it changed something can return `False` after a failover, because its own first try made the change.

    Args:
        client: The client for the cluster. Default: a client for the address in `WIBER_ADDR`.
    """

    def __init__(self, *, client: Client | None = None) -> None:
        self._client = client

    @on_loop
    async def asend(
        self,
        topic: str,
        sender: str,
        data: Any,
        *,
        id: str | int | None = None,
        seen: int | None = None,
        quiet: bool = False,
    ) -> Sent:
        """Stores a text or a JSON value as a message of `sender`, and moves the sender's read marker.

        Raises `NotPermitted` if the sender is blocked, is no participant, or lacks the right `pub`.

        Args:
            id: Within ten minutes, a message with the same id is stored once. Default: a new id.
            seen: The newest offset that the sender had read when writing. Later messages stay unread, and a repeat
                with the same `id` and `seen` is recognised however late it comes, or else raises `UnknownSeen`.
            quiet: The message is never unread, and never the last line of a list.
        """
        sent_id = new_id() if id is None else word(id, "an id")
        head = line(
            "SEND",
            one_topic(topic),
            person_word(sender),
            sent_id,
            seen=optional(seen),
            quiet=checked_flag(quiet, "quiet"),
        )
        try:
            answer = await self._change(b"%b %b\n" % (head[:-1], data_json(topic, data)))
        except OutcomeUnknown as error:
            error.ids = (sent_id,)
            raise
        return Sent(sent_id, int(answer.words[3]), answer.words[1] == "duplicate" and id is not None)

    send = blocking(asend)

    @on_loop
    async def aedit(
        self,
        topic: str,
        offset: int,
        data: Any,
        *,
        user: str | None = None,
        id: str | int | None = None,
        seen: int | None = None,
        epoch: str | None = None,
    ) -> Amended:
        """Replaces the data of a message. Raises `Refused` with the code `no_such_message` if the message is gone.

        Args:
            user: The message must be this person's. Default: anybody's.
            id: Recognises a repeat, as for `send`. Default: a new id.
            seen: Recognises a late repeat, as for `send`.
            epoch: The `epoch` of the page from which `offset` comes. Default: any history.
        """
        keys = call_keys(topic, user=user, epoch=epoch, offset=offset, seen=seen)
        return await self._amend("edit", {**keys, "data": data_json(topic, data)}, id)

    edit = blocking(aedit)

    @on_loop
    async def areact(
        self,
        topic: str,
        offset: int,
        person: str,
        key: str,
        *,
        on: bool = True,
        id: str | int | None = None,
        seen: int | None = None,
        epoch: str | None = None,
    ) -> Amended:
        """Adds a person's reaction to a message, such as an emoji. `on=False` takes it back. The other options are
        those of `edit`.
        """
        keys = call_keys(topic, user=person, epoch=epoch, offset=offset, seen=seen)
        return await self._amend("react", {**keys, "key": as_json(key), "on": as_json(checked_flag(on, "on"))}, id)

    react = blocking(areact)

    @on_loop
    async def amessages(
        self,
        topic: str,
        *,
        user: str | None = None,
        limit: int = 50,
        before: int | None = None,
        after: int | None = None,
        around: int | None = None,
        epoch: str | None = None,
    ) -> MessagePage:
        """Returns up to 300 messages as people see them: with their newest data and their reactions, and without quiet
        records. Give at most one of the offsets `before`, `after` and `around`.

        Args:
            user: Shows what this person may see, and marks their reactions as `mine`. Default: all messages.
            epoch: The `epoch` of the page from which the offset comes. Default: any history.
        """
        keys = call_keys(topic, user=user, epoch=epoch, limit=limit, before=before, after=after, around=around)
        return message_page_of((await self._read(call_line("messages", keys))).document)

    messages = blocking(amessages)

    @on_loop
    async def aconversations(self, person: str, *, after: str | None = None, limit: int = 20) -> Page[Conversation]:
        """Returns up to 200 of a person's conversations and rooms. The one with the newest message comes first."""
        return await self._list(person, after=cursor(after), limit=whole(limit), rooms=True)

    conversations = blocking(aconversations)

    @on_loop
    async def aconversation(self, topic: str, person: str) -> Conversation | None:
        """Returns one row of a person's list, or `None` if the list lacks `topic`."""
        return next(iter((await self._list(person, topic=one_topic(topic), rooms=True)).items), None)

    conversation = blocking(aconversation)

    @on_loop
    async def amark_read(self, topic: str, person: str, offset: int | None = None) -> int:
        """Records that `person` has read up to `offset`, by default everything. Returns the marker, which never moves
        back or past the end.
        """
        until = _MAX_OFFSET if offset is None else whole(offset)
        return int((await self._change(line("MARK", one_topic(topic), person_word(person), until))).words[2])

    mark_read = blocking(amark_read)

    @on_loop
    async def ahistory(self, topic: str, *, before: int | None = None, limit: int = 50) -> list[ChatMessage]:
        """Returns the newest messages below the offset `before`, oldest first, with quiet ones, edits, reactions and
        the notices of deletions. It applies no participant's rights.

        To page backwards, pass the `offset` of a page's first message as `before`, until a page is empty.
        """
        answer = await self._read(line("READ", one_topic(topic), last=whole(limit), before=optional(before)))
        return list(map(message_of, answer.records))

    history = blocking(ahistory)

    @on_loop
    async def amessage(self, topic: str, offset: int) -> ChatMessage | None:
        """Returns the message that a job of `--app-queue` names, or `None` if it was deleted."""
        found = await self.ahistory(topic, before=whole(offset) + 1, limit=1)
        return found[0] if found and found[0].offset == offset else None

    message = blocking(amessage)

    @on_loop
    async def adelete_message(self, topic: str, offset: int) -> bool:
        """Deletes a message, and appends a notice of that. Returns `False` if it was deleted already."""
        return await self._has_changed("DELETE", one_topic(topic), whole(offset))

    delete_message = blocking(adelete_message)

    @on_loop
    async def aadd_participant(
        self,
        room: str,
        person: str,
        *,
        allow: Collection[Right] | None = None,
        history: Literal["all", "since_joining"] | None = None,
    ) -> Participant:
        """Adds a person to a room, or changes their options. An option that is left out stays as it is. The first call
        for a topic makes it a room.

        Args:
            allow: The person may subscribe (`sub`), send (`pub`), read the history (`hst`), and see who is there
                (`prs`). Default for a newcomer: all four.
            history: Whether the person also sees the messages from before they joined. Default for a newcomer:
                `"since_joining"`.
        """
        rights = None if allow is None else ",".join(checked_names(allow, _RIGHTS, "allow")) or "none"
        if history not in ("all", "since_joining", None):
            raise ValueError(f'history is "all" or "since_joining", not {history!r}')
        command = line("ROOM ADD", one_topic(room), person_word(person), allow=rights, history=history)
        return participant_of((await self._change(command)).document)

    add_participant = blocking(aadd_participant)

    @on_loop
    async def aremove_participant(self, room: str, person: str) -> bool:
        """Removes a person from a room. Returns `False` if they were not in it."""
        return await self._has_changed("ROOM REMOVE", one_topic(room), person_word(person))

    remove_participant = blocking(aremove_participant)

    @on_loop
    async def adelete_room(self, room: str) -> None:
        """Deletes a room with its messages, its data and its list of participants. Refuses any other topic."""
        await self.aroom_data(room)
        await self._change(line("TOPIC", one_topic(room), delete=True, id=new_id()))

    delete_room = blocking(adelete_room)

    @on_loop
    async def aparticipants(self, room: str, *, after: str | None = None, limit: int = 100) -> ParticipantPage:
        """Returns up to 1,000 of a room's participants, sorted by name."""
        command = line(
            "ROOM LIST", one_topic(room), after=None if after is None else person_word(after), limit=whole(limit)
        )
        page = (await self._read(command)).document
        return ParticipantPage(list(map(participant_of, page["participants"])), page["next_after"], page["count"])

    participants = blocking(aparticipants)

    @on_loop
    async def arooms(self, *, after: str | None = None, limit: int = 100) -> Page[Room]:
        """Returns a page of all rooms, sorted by name."""
        page = (await self._read(line("ROOMS", after=cursor(after), limit=whole(limit)))).document
        rooms = [Room(of["room"], of["participants"], of["high_watermark"]) for of in page["rooms"]]
        return Page(rooms, page["next_after"])

    rooms = blocking(arooms)

    @on_loop
    async def aset_room_data(self, room: str, data: Any) -> bool:
        """Gives a room up to 1 KiB of JSON, such as a title, and makes the topic a room. `None` removes the data.
        Returns `False` if nothing has changed.
        """
        return await self._call_has_changed(
            "set_room", {"room": as_json(one_topic(room)), "data": data_json(room, data)}
        )

    set_room_data = blocking(aset_room_data)

    @on_loop
    async def aroom_data(self, room: str) -> Any:
        """Returns what `set_room_data` has stored, or `None`."""
        return (await self._read(call_line("room", {"room": as_json(one_topic(room))}))).document["data"]

    room_data = blocking(aroom_data)

    @on_loop
    async def aset_chat(
        self, topic: str, person: str, *, muted: bool | None = None, hidden: bool | None = None, own: Any = _KEEP
    ) -> bool:
        """Changes a person's settings for one row of their list. Returns `False` if nothing has changed.

        Args:
            muted: The row keeps its `unread`, but does not add to `unread_total`. Default: as before.
            hidden: The row leaves the user's own list and the total until the next message. Default: as before.
            own: Up to 256 bytes of JSON for your application. `None` removes them. Default: as before.
        """
        keys = call_keys(topic, user=person, epoch=None)
        for name, value in ("muted", muted), ("hidden", hidden):
            if value is not None:
                keys[name] = as_json(checked_flag(value, name))
        if own is not _KEEP:
            keys["own"] = data_json(topic, own)
        return await self._call_has_changed("set", keys)

    set_chat = blocking(aset_chat)

    @on_loop
    async def aunread_total(self, person: str) -> int:
        """Returns the number for a person's badge: the unread messages outside muted and hidden rows, up to 1,000."""
        answer = await self._read(call_line("unread_total", {"user": as_json(check_person(person))}))
        return int(answer.document["unread_total"])

    unread_total = blocking(aunread_total)

    @on_loop
    async def areport(
        self, topic: str, offset: int, person: str, reason: str, *, queue: str, epoch: str | None = None
    ) -> bool:
        """Adds a job named `report` with all versions of a message that `person` can see. Returns `False` if their
        report of this version is in the queue already.

        Args:
            queue: The queue that gets the job. It is declared if it is missing.
            epoch: The `epoch` of the page from which `offset` comes. Default: any history.
        """
        keys = call_keys(topic, user=person, epoch=epoch, offset=offset)
        command = call_line("report", {**keys, "reason": as_json(reason), "queue": as_json(queue)})
        try:
            answer = await self._change(command)
        except Refused as error:
            if error.code != "no_such_queue":
                raise
            await self._change(line("QUEUE", word(queue, "the name of a queue")))
            answer = await self._change(command)
        return not answer.document["duplicate"]

    report = blocking(areport)

    @on_loop
    async def aexport(self, *, user: str | None = None, after: str | None = None) -> Page[dict[str, Any]]:
        """Returns a page of the lines that `wiber chats export` writes. A page can be empty although more follow.

        Args:
            user: Exports only what this person can see. Default: everything.
            after: The `next_after` of the previous page. Default: the first page.
        """
        keys = {"user": as_json(None if user is None else check_person(user)), "after": as_json(after)}
        page = (await self._read(call_line("export", keys))).document
        return Page(page["lines"], page["next_after"])

    export = blocking(aexport)

    @on_loop
    async def aimport_chats(self, lines: Iterable[Mapping[str, Any] | str], *, dry_run: bool = False) -> Imported:
        """Imports whole chats from lines in the form of `export`: at most 1 MB, 10,000 lines and about 30 chats. Raises
        `Refused`, and stores nothing, if a line has a mistake.

        Args:
            lines: Each is a dictionary, or its text as JSON.
            dry_run: Returns all mistakes, and stores nothing.
        """
        if isinstance(lines, (str, bytes, Mapping)):
            raise TypeError("lines is a list of dictionaries or of their texts, such as text.split('\\n')")
        keys = {"lines": import_json(lines), "dry_run": as_json(checked_flag(dry_run, "dry_run"))}
        command = call_line("import", keys)
        if len(command) > _MAX_IMPORT_BYTES:
            raise ValueError("one call imports at most 1 MB; pass fewer chats, or use `wiber chats import`")
        return imported_of((await (self._read if dry_run else self._change)(command)).document)

    import_chats = blocking(aimport_chats)

    @on_loop
    async def ablocks(self, person: str, *, after: str | None = None, limit: int = 100) -> Page[str]:
        """Returns up to 1,000 names of those whom `person` blocks, sorted."""
        keys = {"user": as_json(check_person(person)), "after": as_json(after), "limit": as_json(whole(limit))}
        page = (await self._read(call_line("blocks", keys))).document
        return Page(page["blocks"], page["next_after"])

    blocks = blocking(ablocks)

    @on_loop
    async def ablock(self, person: str, other: str) -> bool:
        """Stops `other` from writing to `person`, except in rooms. Returns `False` if `other` was blocked already."""
        return await self._has_changed("BLOCK", person_word(person), person_word(other))

    block = blocking(ablock)

    @on_loop
    async def aunblock(self, person: str, other: str) -> bool:
        """Lets `other` write to `person` again. Returns `False` if `other` was not blocked."""
        return await self._has_changed("UNBLOCK", person_word(person), person_word(other))

    unblock = blocking(aunblock)

    @on_loop
    async def aremove_user(self, person: str) -> None:
        """Makes all gateways close a user's sockets, and refuse the user's tokens so far. Takes up to a second, so
        that a token which is signed afterwards is valid.
        """
        [removal] = (await self._change(line("REMOVE", person_word(person)))).document
        # A token's `iat` has only whole seconds.
        await asyncio.sleep(1 - removal["at_ms"] % 1000 / 1000)

    remove_user = blocking(aremove_user)

    @on_loop
    async def aerase_user(self, person: str, *, rooms: bool = False) -> Erased:
        """Deletes a person's conversations with both sides' messages, removes the person from all rooms, and drops the
        blocks by and against them. With `rooms`, also deletes what the person wrote in rooms.

        Call `remove_user` first. If a conversation is protected against deletion, the call erases all others, and then
        raises `Refused` with the code `delete_denied`.
        """
        command = line("ERASE", person_word(person), messages=checked_flag(rooms, "rooms"))
        # `REMOVED` needs the right to read all topics. Without that right, the list would silently omit conversations.
        await self._read(line("REMOVED", person_word(person)))
        counts = await self._erase_rows(command)
        return Erased(await self._delete_conversations(person), **counts)

    erase_user = blocking(aerase_user)

    async def _amend(self, name: str, keys: dict[str, bytes], id: str | int | None) -> Amended:
        sent_id = new_id() if id is None else word(id, "an id")
        try:
            stored = (await self._change(call_line(name, {**keys, "id": as_json(sent_id)}))).document
        except OutcomeUnknown as error:
            error.ids = (sent_id,)
            raise
        return Amended(stored["offset"], stored["duplicate"] and id is not None)

    async def _erase_rows(self, command: bytes) -> dict[str, int]:
        counts = {"rooms": 0, "blocks": 0, "messages": 0}
        while True:
            step = (await self._change(command)).document
            counts = {name: count + step[name] for name, count in counts.items()}
            if not step["more"]:
                return counts

    async def _delete_conversations(self, person: str) -> int:
        deleted, protected = set[str](), set[str]()

        async def delete(topic: str) -> None:
            try:
                await self._change(line("TOPIC", topic, delete=True, id=new_id()))
                deleted.add(topic)
            except Refused as error:
                if error.code != "delete_denied":
                    raise
                protected.add(topic)

        # A new message moves its conversation to the top of the list, where the first pass can miss it.
        for _ in range(2):
            after = None
            while True:
                page = await self._list(person, after=after, limit=_MAX_CONVERSATIONS)
                await asyncio.gather(*(delete(of.topic) for of in page.items))
                if not (after := page.next_after):
                    break
        if protected:
            raise Refused(f"delete_denied: {min(protected)} is protected against deletion; allow that, and erase again")
        return len(deleted)

    async def _list(self, person: str, **options: object) -> Page[Conversation]:
        page = (await self._read(line("CONVERSATIONS", person_word(person), **options))).document
        return Page(list(map(conversation_of, page["conversations"])), page["next_after"])

    async def _has_changed(self, *words: object) -> bool:
        return (await self._change(line(*words))).words[2] == "true"

    async def _call_has_changed(self, name: str, keys: dict[str, bytes]) -> bool:
        return (await self._change(call_line(name, keys))).words[2] == "true"

    async def _change(self, command: bytes) -> Answer:
        return await (self._client or default_client())._cluster.ask(command, changes=True)

    async def _read(self, command: bytes) -> Answer:
        return await (self._client or default_client())._cluster.ask(command, reads=True)
