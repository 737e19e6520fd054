"""A gossip storm's messages: fresh updates, repeated ones, invalid ones."""

from collections import deque
from random import Random

from msgspec import Struct

from lnsim.peers.swarm.stamp import stamp, with_bad_signature
from lnsim.scenario.graph_generator import REGTEST, GraphShape, node_secret
from node.crypto.hashes import hash256
from node.crypto.keys import public_key, sign
from node.gossip.raw import SIGNATURE_END
from node.wire.bolt7 import ChannelUpdate
from node.wire.codec import encode

# channel_updates of a background graph, one direction of a channel after the other, each newer than the last.

HTLC_MAXIMUM_PRESENT = 1  # message_flags: BOLT 7 has it always set
TYPE_SIZE = 2
MAX_AGE_S = 86_400  # of a timestamp in a long storm: after two weeks its channel would be pruned
UNKNOWN, IN_ORDER, REVERSED = range(3)


class UpdateGenerator:
    """Deterministic: the n-th update of a graph is always for the same channel direction.

    Several processes share a graph by `part` of `parts`, since of two updates of one second only one counts.
    """

    def __init__(
        self, drawn: GraphShape, seed: int, first_timestamp: int, part: int = 0, parts: int = 1
    ) -> None:
        """`drawn` and `seed` are the graph's (`lnsim.scenario.background_graph.shape_of`)."""
        self._shape = drawn
        self._seed = seed
        rows: list[int] = drawn.timestamp.nonzero()[0].tolist()  # directions without a time have no update
        Random(f"{seed} updates").shuffle(rows)
        self._rows = rows[part::parts]
        assert self._rows, "a graph has more channels than a group has processes"
        self._next = 0
        self._orders = bytearray(
            len(drawn.short_channel_id)
        )  # whether node_1 of the shape is node_id_1, once it is known
        self.timestamp = first_timestamp

    def fresh(self, now_s: float) -> bytes:
        """A signed update that no node has seen, stamped with the time."""
        if now_s - self.timestamp > MAX_AGE_S:
            self.timestamp = int(now_s)
        row = self._rows[self._next]
        index, direction = divmod(row, 2)
        body = self._fields(index, row, direction)[SIGNATURE_END:] + stamp(now_s)
        signature = sign(self._signer(index, direction), hash256(body))
        self._advance()
        return ChannelUpdate.number.to_bytes(TYPE_SIZE, "big") + signature + body

    def _advance(self) -> None:
        """Move to the next direction. After a full pass, the timestamp advances by a second."""
        self._next += 1
        if self._next == len(self._rows):
            self._next = 0
            self.timestamp += 1

    def _fields(self, index: int, row: int, direction: int) -> bytes:
        drawn = self._shape
        return encode(
            ChannelUpdate(
                signature=bytes(64),
                chain_hash=REGTEST,
                short_channel_id=int(drawn.short_channel_id[index]),
                timestamp=self.timestamp,
                message_flags=HTLC_MAXIMUM_PRESENT,
                channel_flags=direction,
                cltv_expiry_delta=int(drawn.cltv_delta[row]),
                htlc_minimum_msat=int(drawn.htlc_minimum_msat[row]),
                fee_base_msat=int(drawn.base_msat[row]),
                fee_proportional_millionths=int(drawn.ppm[row]),
                htlc_maximum_msat=int(drawn.htlc_maximum_msat[row]),
            )
        )

    def _signer(self, index: int, direction: int) -> bytes:
        """BOLT 7, channel_update: direction 0 is that of the node whose id comes first."""
        nodes = int(self._shape.node_1[index]), int(self._shape.node_2[index])
        secrets = [node_secret(self._seed, node) for node in nodes]
        if self._orders[index] == UNKNOWN:
            in_order = public_key(secrets[0]) < public_key(secrets[1])
            self._orders[index] = IN_ORDER if in_order else REVERSED
        return secrets[direction if self._orders[index] == IN_ORDER else 1 - direction]


MAX_RECENT = 256  # of which repeated ones are drawn: recent enough for a node to be still busy with them


class StormMix(Struct, frozen=True):
    """The shares of duplicate and invalid updates. The rest are fresh."""

    duplicate: float = 0.2
    invalid: float = 0.1


class StormGenerator:
    """Generates one message after another."""

    def __init__(self, updates: UpdateGenerator, mixture: StormMix, chance: Random) -> None:
        self._updates = updates
        self._mixture = mixture
        self._chance = chance
        self._recent: deque[bytes] = deque(maxlen=MAX_RECENT)
        self.fresh = self.duplicate = self.invalid = 0

    @property
    def timestamp(self) -> int:
        return self._updates.timestamp

    def next(self, now_s: float) -> bytes:
        drawn = self._chance.random()
        if drawn < self._mixture.duplicate and self._recent:
            self.duplicate += 1
            return self._chance.choice(self._recent)
        raw = self._updates.fresh(now_s)
        if drawn >= 1 - self._mixture.invalid:
            self.invalid += 1
            return with_bad_signature(raw)
        self.fresh += 1
        self._recent.append(raw)
        return raw
