"""Connects to the nodes of exactly one cluster, and retries each command until it gets a definite answer.

An address can start to lead to a different cluster for two reasons. A foreign node has taken over the address of
a stopped node, and the client must ignore it. Or the cluster was restored, and the client must follow. So the
client switches only if a majority of the addresses, or of the last known members, leads to the new cluster.

A frozen node can execute a command long after another node has executed the retry. So if a change gets no
answer, its connection counts as *lost*. Before the next change, the client *revokes* the lost connection: the
cluster then refuses all commands from it.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from typing import TypeVar

from ..forms.errors import Denied, OutcomeUnknown, Refused, Unavailable
from ..forms.message import Message
from . import threads
from .access import Access
from .connection import Answer, Connection, NodeFailed
from .declarations import Declarations
from .waits import Waits

T = TypeVar("T")
log = logging.getLogger("wiber")
_REFRESH_SECONDS = 5
#: A worker ends when it has been denied for so long. A shorter denial can be part of a change of passwords.
DENIED_SECONDS = 30
#: It also ends when only another cluster has answered for so long. Until then, a restored cluster may be starting.
_STRANDED_SECONDS = 300
_READS = (b"READ ", b"FIND ", b"JOBS ", b"LANES ", b"QUEUES ", b"DELAYED ", b"SCHEDULES")
_MAX_REVOKED_NAMES = 1000


def _members_in_refusal(error: Exception) -> list[str]:
    """Returns the addresses that a removed node names in its refusal."""
    return str(error).partition("; last known members: ")[2].partition(";")[0].replace(",", " ").split()


class Cluster:
    #: In a test without a cluster, it takes each message that would be stored.
    capture: Callable[[Message], None] | None = None

    def __init__(self, given: list[str], access: Access, timeout: float) -> None:
        self.id = ""
        self.timeout = timeout
        self.subscriptions: set[asyncio.Task[None]] = set()
        self.declarations, self.waits = Declarations(self), Waits(self)
        self._given, self._access = given, access
        #: The given addresses, and those of further members that have answered. `_next` is the one in use.
        self._addresses = list(given)
        self._next = random.choice(given)
        self._avoided = ""
        self._has_majority = False
        self._members: list[str] = []
        #: The first and the last time at which only another cluster has answered, since this one last did.
        self._stranded: tuple[float, float] | None = None
        self._connections: set[Connection] = set()
        self._link: asyncio.Task[Connection] | None = None
        self._cluster_choice: asyncio.Task[None] | None = None
        #: The names of the lost connections. No change is sent before they are revoked, so there are few.
        self._lost_senders: set[str] = set()

    @property
    def is_stranded(self) -> bool:
        """Whether the client has lost its cluster: for `_STRANDED_SECONDS`, every answer has come from another
        cluster, which the client must not use.
        """
        return self._stranded is not None and self._stranded[1] - self._stranded[0] >= _STRANDED_SECONDS

    async def ask(
        self,
        commands: bytes | Callable[[str], bytes],
        count: int = 1,
        *,
        changes: bool = False,
        needs: Collection[bytes] = (),
        cluster: str = "",
        final: Collection[str] = (),
        stores: bool = False,
        reads: bool = False,
        fails_at: str | None = None,
    ) -> Answer:
        """Declares the queues in `needs`, then sends commands that are safe to repeat.

        If `commands` is a function, it is called with the id of the receiving cluster.

        - `changes`: the commands change something, so an unanswered attempt can still take effect.
        - `final`: the refusals that prove that an earlier unanswered attempt had no effect.
        - `reads`: treats the commands as reads, so that a failure does not revoke the connection.
        - `cluster`: the commands are sent only to the cluster with this id.
        - `stores`: the commands add jobs to the needed queues, so a deleted queue is declared again.
        - `fails_at`: if a node's failure contains this text, raises `Unavailable` without a retry.
        """
        is_open, may_declare_again = False, stores
        is_read = reads or (isinstance(commands, bytes) and commands.startswith(_READS))

        async def attempt() -> Answer:
            nonlocal is_open
            link = await self._link_for(needs)
            is_sent = False
            if cluster not in ("", link.cluster):
                raise Unavailable("the cluster was replaced during this request")
            try:
                if self._lost_senders and not is_read:
                    await self.revoke_lost(link)
                is_sent = True
                return await link.ask(commands(link.cluster) if callable(commands) else commands, count)
            except NodeFailed as failure:
                is_open |= is_sent and changes and failure.may_be_done
                if is_sent and not is_read:
                    self.note_failure(link, failure)
                self.avoid(link.address)
                link.is_retired = True
                if fails_at and fails_at in str(failure):
                    raise Unavailable(str(failure)) from None
                raise

        while True:
            try:
                return await self.retry(attempt)
            except (Refused, Unavailable) as error:
                code = error.code if isinstance(error, Refused) else ""
                if may_declare_again and code == "no_group":
                    may_declare_again = False
                    for declaration in needs:
                        self.declarations.forget_queue(declaration)
                elif (is_open and code not in final) or code == "id_expired":
                    raise OutcomeUnknown(f"the request may or may not have taken effect: {error}") from None
                else:
                    raise

    async def _link_for(self, needs: Collection[bytes]) -> Connection:
        """Declares the queues that a request needs, and returns the shared connection."""
        try:
            for declaration in needs:
                await self.declarations.ensure(declaration)
        except OutcomeUnknown as error:
            raise Unavailable(f"cannot declare the queue: {error}") from None
        link = await self._shared_link()
        if not all(map(self.declarations.has, needs)):
            raise NodeFailed("the cluster was replaced, or the queue was deleted")
        return link

    def note_failure(self, connection: Connection, failure: NodeFailed) -> None:
        """If the failed change could still take effect, remembers the connection, so that `revoke_lost` makes the
        cluster refuse its commands.
        """
        if failure.may_be_done:
            self._lost_senders.add(connection.name)

    async def revoke_lost(self, via: Connection) -> None:
        """Makes the cluster refuse all further commands from the lost connections.

        If this fails, the caller must not send its change.
        """
        async with via.revocation_turn:
            while names := sorted(self._lost_senders)[:_MAX_REVOKED_NAMES]:
                try:
                    await via.ask(f"REVOKE {' '.join(names)}\n".encode())
                except NodeFailed as failure:
                    # Raise a new failure that lacks the flag `may_be_done`, because the caller's own change was never
                    # sent.
                    raise NodeFailed(str(failure)) from None
                self._lost_senders.difference_update(names)

    async def retry(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeats `attempt` until the timeout. After each round of the nodes, pauses a little longer."""
        until, count = threads.now() + self.timeout, 0
        reasons: dict[str, None] = {}
        while True:
            try:
                return await attempt()
            except NodeFailed as failure:
                reasons[str(failure)] = None
            count += 1
            rounds, rest = divmod(count, len(self._addresses))
            if threads.now() > until:
                hint = "" if self.id else ". Start a cluster with `wiber up`, or set WIBER_ADDR"
                raise Unavailable(f"no node could serve the request: {'; '.join(reasons)}{hint}")
            if rest == 0:
                await asyncio.sleep(min(0.5, 0.01 * 2 ** min(rounds, 6)) * random.uniform(0.5, 1))

    async def open(self, is_shared: bool = False, seeks_leader: bool = True) -> Connection:
        """Makes one attempt to open a connection."""
        if not self.id:
            await self._identify_cluster()
        address = self._next
        try:
            connection = await self._access.open(address)
            try:
                if connection.cluster != self.id:
                    await self._identify_cluster()
                if connection.cluster != self.id:
                    self._stranded = self._stranded[0] if self._stranded else threads.now(), threads.now()
                    raise NodeFailed(f"{address}: it is in the cluster {connection.cluster}, not in {self.id}")
                self._members, self._stranded = connection.members, None
                await connection.check_format()
                if not (leader := await self._leader_to_switch_to(connection) if seeks_leader else None):
                    await connection.take_name()
            except BaseException:
                connection.close()
                raise
        except NodeFailed as failure:
            await self._add_member_addresses(_members_in_refusal(failure))
            self.avoid(address)
            raise NodeFailed(str(failure)) from None
        except Refused as error:
            self.avoid(address)
            # This node refused the client, so ask all nodes. `_identify_cluster` raises `Denied` if none accepts it.
            await self._identify_cluster()
            raise NodeFailed(f"{address}: {error}") from None
        if leader:
            connection.close()
            self._next = leader
            return await self.open(is_shared, seeks_leader=False)
        if not is_shared:
            # Discover the cluster's members here. Normally the shared connection tracks them, but a client that only
            # subscribes has none.
            threads.spawn(self._add_member_addresses(connection.members))
        self._connections.add(connection)
        connection.closed.add_done_callback(lambda _: self._connections.discard(connection))
        return connection

    async def _leader_to_switch_to(self, connection: Connection) -> str | None:
        """Returns the leader's address if the client should reconnect there, to save one hop per change.

        The leader must be another node, must be among the configured addresses, and must not have just failed.
        """
        leader = (await connection.ask(b"LEADER\n")).document if len(self._given) > 1 else None
        return leader if leader in self._given and leader != self._avoided else None

    async def open_for_waits(self) -> Connection:
        """Like `open`, but first discovers the other members. Otherwise a client that only waits for results could
        not fail over to them.
        """
        await self._shared_link()
        return await self.open()

    def avoid(self, address: str) -> None:
        self._avoided = address
        if address == self._next:
            at = self._addresses.index(address) + 1 if address in self._addresses else 0
            self._next = self._addresses[at % len(self._addresses)]

    def close(self, reason: str = "closed") -> None:
        for connection in list(self._connections):
            connection.close(reason)

    async def _shared_link(self) -> Connection:
        link = self._link
        if link is None or (link.done() and (link.exception() or link.result().is_retired)):
            link = self._link = threads.shared(self._open_link())
        return link.result() if link.done() else await asyncio.shield(link)

    async def _open_link(self) -> Connection:
        link = await self.open(is_shared=True)
        threads.spawn(self._follow_members(link))
        return link

    async def _follow_members(self, link: Connection) -> None:
        """Learns the other members, so that one given address is enough for a failover."""
        try:
            while not link.is_retired:
                self._addresses = [known for known in self._addresses if known in self._given + link.members]
                self._members = link.members
                await self._add_member_addresses(link.members)
                await asyncio.wait([link.closed], timeout=_REFRESH_SECONDS)
                await link.ask_members()
                if not self._has_majority:
                    await self._identify_cluster()
        except (NodeFailed, Refused) as error:
            log.debug("the connection has ended: %s", error)
            link.close(str(error))
            await self._add_member_addresses(_members_in_refusal(error))

    async def _add_member_addresses(self, addresses: list[str]) -> None:
        """Remembers each of `addresses` that leads to a node of the client's cluster."""
        unknown = set(addresses).difference(self._addresses)
        for asked in asyncio.as_completed([threads.spawn(self._probe(address)) for address in unknown]):
            vote = await asked
            if isinstance(vote, Connection) and vote.cluster == self.id and vote.address not in self._addresses:
                self._addresses.append(vote.address)

    async def _probe(self, address: str) -> Connection | NodeFailed | Refused:
        try:
            connection = await self._access.open(address)
        except (NodeFailed, Refused) as error:
            return error
        connection.close()
        return connection

    async def _identify_cluster(self) -> None:
        if self._cluster_choice is None or self._cluster_choice.done():
            self._cluster_choice = threads.shared(self._choose_cluster())
        await asyncio.shield(self._cluster_choice)

    async def _choose_cluster(self) -> None:
        voters, votes, errors = list(self._addresses), list[Connection](), list[Exception]()
        for asked in asyncio.as_completed([threads.spawn(self._probe(address)) for address in voters]):
            vote = await asked
            if isinstance(vote, Exception):
                errors.append(vote)
                continue
            votes.append(vote)
            if 2 * Counter(other.cluster for other in votes)[vote.cluster] > len(voters):
                self._has_majority = True
                return self._change_to(vote)
        if not votes:
            denials = [error for error in errors if isinstance(error, Denied)]
            raise denials[0] if denials else NodeFailed("; ".join(sorted(map(str, errors))))
        if self.id:
            # Also switch to a new cluster if a majority of the last known members reports it, and no address disagrees.
            # The vote above might never accept a restored cluster, because its majority also counts former members,
            # which never answer.
            moved = [vote for vote in votes if vote.address in self._members]
            if len({vote.cluster for vote in votes}) == 1 and 2 * len(moved) > len(self._members):
                self._change_to(moved[0])
            return
        if len({vote.cluster for vote in votes}) > 1:
            raise NodeFailed("the addresses lead to two clusters, and neither has a majority; correct them")
        members = set(votes[0].members)
        own = members.intersection(voters)
        if own and own != members and 2 * len(own.union(vote.address for vote in votes)) < len(voters):
            raise NodeFailed(f"{votes[0].address} seems to be in another cluster, whose members are {sorted(members)}")
        self._change_to(votes[0])

    def _change_to(self, voter: Connection) -> None:
        if self.id == voter.cluster:
            return
        if self.id:
            log.warning("the cluster %s was replaced by %s, which may lack earlier messages", self.id, voter.cluster)
            self.declarations.clear()
            self.close("the cluster was replaced")
        self.id, self._next = voter.cluster, voter.address
