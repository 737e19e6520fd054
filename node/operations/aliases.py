"""Names nodes and channels in tables by their aliases. An alias proves nothing, so a part of the id always precedes it."""

from collections.abc import Iterable
from contextlib import suppress

from node.access.command_client import CommandClient
from node.errors import Refused


def peer_label(node_id: str, alias: str) -> str:
    return f"{node_id[:8]} {alias}" if alias.strip() else node_id[:16]


class Aliases:
    """Those of some nodes, and of the peers of some channels."""

    def __init__(
        self,
        node: CommandClient,
        node_ids: Iterable[str] = (),
        short_channel_ids: Iterable[str | None] = (),
    ) -> None:
        self._of_node: dict[str, str] = {}
        self._of_channel: dict[str, str] = {}
        nodes, channels = sorted(set(node_ids)), sorted(set(filter(None, short_channel_ids)))
        if nodes or channels:
            with suppress(Refused):  # a backend before 0.5.0 lacks the call, and the ids are enough
                names = node.names(node_ids=nodes, short_channel_ids=channels)
                self._of_node = {name["node_id"]: name["alias"] for name in names["nodes"]}
                self._of_channel = {name["short_channel_id"]: name["alias"] for name in names["channels"]}

    def node(self, node_id: str) -> str:
        return peer_label(node_id, self._of_node.get(node_id, ""))

    def channel(self, short_channel_id: str | None) -> str:
        if short_channel_id is None:
            return "-"
        return f"{short_channel_id} {self._of_channel.get(short_channel_id, '')}".rstrip()
