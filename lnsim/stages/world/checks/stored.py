"""What a node would find if it were killed right now: all that it loads then has to be what it knows already."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from lnsim.stages.world.checks.sizes import place
from node.backend.backend import Backend
from node.backend.chain.channels_on_chain import ChannelsOnChain
from node.backend.channels.channels import Record
from node.backend.payments.receiving import Received
from node.backend.payments.sending import Outgoing
from node.backend.store.tables import CHANNEL_OF_ID
from node.bitcoin.transaction import txid
from node.channel.model import OPENING, UPDATING, Channel, decode
from node.channel.reestablish import disconnected
from node.payment.forward import Forward
from node.payment.htlc import HtlcKey
from node.payment.receive import Phase
from node.runtime.runtime import Runtime
from node.wire.ids import ChannelId

MAX_LENGTH = 60  # of a value, in words

Known = dict[str, Mapping[Any, Any]]


def unstored(live: Backend, runtime: Runtime) -> Iterator[str]:
    """In words; to be asked while nothing is on its way to the database."""
    other = Backend(runtime, live.config, live.client, live.store, live.version, accept_older=True)
    other.chain = cast(ChannelsOnChain, _NoChain())
    for part in (
        *(other.books, other.allowance, other.channels, other.htlcs, other.receiving, other.sending),
        *(other.keeper, other.dialler, other.announcer),
    ):
        part.load(live.store)
    here, there = _known(live), _known(other)
    for what in here:
        yield from _differences(what, here[what], there[what])


def premature(live: Backend, tx: bytes) -> Iterator[str]:
    """Store, then publish: a funding or a commitment, while the database has its channel as it was before."""
    name = txid(tx)
    for channel_id, record in live.channels.by_id.items():
        channel = record.channel
        is_funding = channel.funding is not None and channel.funding.txid == name
        if is_funding or (channel.local_commit is not None and channel.local_commit.txid == name):
            phases = {decode(row.data).phase for row in CHANNEL_OF_ID.read(live.store, channel_id)}
            if phases <= set(OPENING if is_funding else UPDATING):
                yield f"{'the funding' if is_funding else 'a commitment'} of {channel_id.hex()[:8]}, and has not stored that"


class _NoChain:
    """Nobody watches for a backend that only reads."""

    height = 0

    def watch_public(self, short_channel_id: int) -> None:
        pass


def _known(backend: Backend) -> Known:
    """All that has to outlive a kill, as far as it does."""
    return {what: lasting(place(backend, where)) for what, (where, lasting) in LASTING.items()}


def _channels(by_id: Mapping[ChannelId, Record]) -> Mapping[Any, Any]:
    channels = (record.channel for record in by_id.values())
    return {each.channel_id: _resumed(each) for each in channels if each.phase not in OPENING}


def _resumed(channel: Channel) -> Channel:
    """As it is once the connection is lost; blocks are told again."""
    return replace(disconnected(channel)[0], height=0, doubted_until=0)


def _forwards(ties: Mapping[HtlcKey, Forward]) -> Mapping[Any, Any]:
    """That one failed is kept with the HTLC upstream."""
    return {key: replace(tie, failed=False) for key, tie in ties.items()}


def _invoices(rows: Mapping[bytes, Received]) -> Mapping[Any, Any]:
    return {key: _promised(row) if row.state.phase is Phase.OPEN else row for key, row in rows.items()}


def _promised(row: Received) -> Received:
    """Parts that wait for others arrive again."""
    bare = replace(row.state, parts=(), total_msat=0, deadline_s=None, release_height=None)
    return replace(row, state=bare)


def _payments(running: Mapping[bytes, Outgoing]) -> Mapping[Any, Any]:
    return {key: outgoing.payment for key, outgoing in running.items()}


def _parts(parts: Mapping[HtlcKey, tuple[Outgoing, int]]) -> Mapping[Any, Any]:
    return {key: (outgoing.payment.payment_hash, part) for key, (outgoing, part) in parts.items()}


def _all(known: Mapping[Any, Any]) -> Mapping[Any, Any]:
    return known


def _one(total: Any) -> Mapping[Any, Any]:
    return {"": total}


# Where a backend has it, and what of it is the same after a kill.
LASTING: dict[str, tuple[str, Callable[[Any], Mapping[Any, Any]]]] = {
    "channel": ("channels.by_id", _channels),
    "forward": ("htlcs.circuits._forwards", _forwards),
    "invoice": ("receiving._open", _invoices),
    "payment": ("sending._running", _payments),
    "part of a payment": ("sending._parts", _parts),
    "channel of the graph": ("graph.channels", _all),
    "node of the graph": ("graph.nodes", _all),
    "address": ("dialler._addresses", _all),
    "peer's terms": ("announcer._terms", _all),
    "own terms": ("announcer.own_terms._histories", _all),
    "fees": ("announcer.own_terms._set", _all),
    "total": ("books.totals.sum", _one),
}


def _differences(what: str, here: Mapping[Any, Any], there: Mapping[Any, Any]) -> Iterator[str]:
    if here == there:
        return
    for key in {**here, **there}:
        if here.get(key) != there.get(key):
            yield f"{what} {_short(key)}: {_difference(here.get(key), there.get(key))}"


def _difference(one: Any, other: Any) -> str:
    if not isinstance(one, Struct) or type(one) is not type(other):
        return f"{_short(one)}, and stored is {_short(other)}"
    pairs = ((name, getattr(one, name), getattr(other, name)) for name in one.__struct_fields__)
    return ", ".join(f"{name} {_difference(mine, its)}" for name, mine, its in pairs if mine != its)


def _short(value: Any) -> str:
    text = value.hex() if isinstance(value, bytes) else repr(value)
    return text if len(text) <= MAX_LENGTH else f"{text[:MAX_LENGTH]}..."
