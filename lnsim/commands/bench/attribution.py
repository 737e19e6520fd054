"""What route blinding and attribution data add to a forward that is not blinded."""

from statistics import median
from time import process_time

from msgspec.structs import replace

from lnsim.commands.bench import forwards
from lnsim.commands.bench.fixtures.channels import Pair, Us
from lnsim.commands.bench.plan import Figures, Plan
from node.backend.relay.answers import Answers
from node.channel import events as ev
from node.channel.model import Channel, Htlc, State
from node.crypto.attribution import ATTRIBUTION_SIZE
from node.crypto.hashes import sha256
from node.payment import relay
from node.payment.htlc import HtlcKey, SettleHtlc
from node.wire.bolt4 import HopPayload
from node.wire.ids import ChannelId

SECRET = sha256(b"attribution")
ROUNDS, FORWARDS_A_ROUND = 9, 200


class _Upstream:
    """A channel with one HTLC, which answers leave as it is. Implements `answers.Htlcs`."""

    def __init__(self, *, has_feature: bool) -> None:
        channel = Pair(Us(SECRET, SECRET), 0, 0).live(0)
        self._channel = replace(
            channel,
            features=replace(channel.features, attribution=has_feature),
            received={0: Htlc(0, forwards.AMOUNT_MSAT, SECRET, 0, State.COMMITTED)},
        )

    def channel_of(self, key: HtlcKey) -> Channel | None:
        return self._channel

    def answer(self, key: HtlcKey, event: ev.Fulfill | ev.Fail | ev.FailMalformed | ev.Release) -> None:
        """Every forward has this step, so it is left out."""


async def run(plan: Plan) -> Figures:
    """For each number of payments in flight: a forward's CPU time with these features, over the same without.

    `plain`: neither neighbour uses attribution. `attributed`: both do, as in the cluster of `forwards`, which gives the
    cost of the whole forward. The difference is smaller than the noise between two clusters, so it is measured by itself.
    It leaves out the copying and storing of the data's 920 bytes.
    """
    return beside(await forwards.run(plan))


def beside(of_forwards: Figures) -> Figures:
    plain_ms, attributed_ms = _added_ms(None), _added_ms(bytes(ATTRIBUTION_SIZE))
    figures: Figures = {"plain_added_ms": plain_ms, "attributed_added_ms": attributed_ms}
    for in_flight, whole in of_forwards.items():
        bare_ms = whole["backend_cpu_ms"] - attributed_ms
        figures[in_flight] = {
            "forward_cpu_ms": whole["backend_cpu_ms"],
            "plain": 1 + plain_ms / bare_ms,
            "attributed": 1 + attributed_ms / bare_ms,
        }
    return figures


def _added_ms(downstream: bytes | None) -> float:
    """The median of the rounds."""
    answers = Answers(_Upstream(has_feature=downstream is not None), process_time, SECRET)
    key = HtlcKey(ChannelId(SECRET), False, 0)
    htlc = relay.IncomingHtlc(key=key, amount_msat=1, payment_hash=SECRET, cltv_expiry=0, onion=b"")
    opened, settle = relay.Opened(HopPayload(), b"", SECRET), SettleHtlc(key, SECRET, attribution=downstream)
    spent_s = []
    for _ in range(ROUNDS):
        began_s = process_time()
        for _ in range(FORWARDS_A_ROUND):
            answers.arrived(key, SECRET, relay.blinded_onion_hash(htlc, opened))
            answers.settle(settle)
            answers.forget(key)
        spent_s.append(process_time() - began_s)
    return median(spent_s) / FORWARDS_A_ROUND * 1_000
