"""sim-ln's limits on the HTLCs that each side of a channel sends, as BOLT 2's limits on what the other side accepts.

An opener chooses its limits for each channel, while an acceptor has the same for all. So each channel is opened from the
side that keeps both limits, if there is one.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.commands.importer.formats import ImportedChannel
from lnsim.scenario.model import Limits


class OrientedChannels(Struct, frozen=True):
    channels: list[ImportedChannel]  # the opener first
    accepted: Mapping[str, Limits]  # by node id, for all channels that it accepts
    stricter: int  # directions that end up with a lower limit than they had


def orient(channels: Sequence[ImportedChannel]) -> OrientedChannels:
    accepted: dict[str, Limits] = {}
    turned = []
    for each in channels:
        if each.limits is None:
            turned.append(each)
            continue
        back = replace(each, nodes=each.nodes[::-1], policies=each.policies[::-1], limits=each.limits[::-1])
        # An acceptor that has these limits already is best, and then one that has none yet.
        chosen = min((each, back), key=lambda way: _conflict(way, accepted))
        assert chosen.limits is not None
        acceptor, wanted = chosen.nodes[1], chosen.limits[0]
        accepted[acceptor] = _stricter(wanted, accepted.get(acceptor, wanted))
        turned.append(chosen)
    stricter = sum(each.limits is not None and accepted[each.nodes[1]] != each.limits[0] for each in turned)
    return OrientedChannels(turned, accepted, stricter)


def _conflict(channel: ImportedChannel, accepted: Mapping[str, Limits]) -> int:
    assert channel.limits is not None
    has = accepted.get(channel.nodes[1])
    return 1 if has is None else 0 if has == channel.limits[0] else 2


def _stricter(one: Limits, other: Limits) -> Limits:
    return Limits(
        **{name: min(getattr(one, name), getattr(other, name)) for name in Limits.__struct_fields__}
    )
