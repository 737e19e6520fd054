"""Benchmark: what route blinding, the accountable signal and attribution data add to a plain forward."""

from collections.abc import Callable
from statistics import median
from time import process_time

from msgspec.structs import replace

from lnsim.commands.bench import forwards
from lnsim.commands.bench.busy import DEPTH, FEW, IN_FLIGHT
from lnsim.commands.bench.fixtures.busy_cluster import busy_cluster
from lnsim.commands.bench.fixtures.channels import ChannelPair, LocalNodeSecrets
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from node.backend.relay.answers import HtlcResponder
from node.channel import events as ev
from node.channel.model import Channel, Htlc, UpdateState
from node.crypto.hashes import sha256
from node.crypto.sphinx import ONION_LENGTH
from node.payment import relay
from node.payment.htlc import HtlcKey, SettleHtlc
from node.wire import bolt2
from node.wire.bolt4 import HopPayload
from node.wire.codec import decode, encode
from node.wire.ids import ChannelId

SECRET = sha256(b"attribution")
TURNS = 8  # of each kind of peer
ROUNDS, FORWARDS_A_ROUND = 9, 200


class _StubUpstream:
    """A channel with one HTLC, which its resolution leaves unchanged. Implements `ReceivedHtlcAccess`."""

    def __init__(self) -> None:
        channel = ChannelPair(LocalNodeSecrets(SECRET, SECRET), 0, 0).live(0)
        self._channel = replace(
            channel,
            features=replace(channel.features, attribution=False),
            received={0: Htlc(0, forwards.AMOUNT_MSAT, SECRET, 0, UpdateState.COMMITTED)},
        )

    def channel_of(self, key: HtlcKey) -> Channel | None:
        return self._channel

    def answer(
        self, key: HtlcKey, event: ev.Fulfill | ev.Fail | ev.FailMalformed | ev.SendWithheldFailure
    ) -> None:
        """Every forward has this step, so it is left out."""


async def run(plan: BenchmarkPlan) -> Figures:
    """One cluster, loaded in turns over four channels whose peers use attribution data and four whose peers do not.

    `attributed` is the relay's CPU for a forward of the first kind over one of the second, the median of the pairs of
    turns. `plain` is the second kind over the same without what these features do for every forward. That is less than
    the noise between turns, and cannot be switched off, so it is measured by itself.
    """
    in_flight = min(IN_FLIGHT, DEPTH * plan.active_channels)
    cpu_ms: dict[bool, list[float]] = {False: [], True: []}
    async with busy_cluster(plan.scratch("attribution"), 2 * FEW, attributing=FEW) as busy:
        await busy.load(busy.peers, in_flight, min(forwards.WARM_UP_S, plan.seconds))
        for turn in range(2 * TURNS):
            is_attributed = turn % 4 in (1, 2)  # neither kind always comes first
            peers = busy.peers[:FEW] if is_attributed else busy.peers[FEW:]
            load = await busy.load(peers, in_flight, plan.seconds / 3)
            cpu_ms[is_attributed].append(load["relay_cpu_ms"])
    plain_ms, added_ms = median(cpu_ms[False]), _answer_ms() + _signal_ms()
    return {
        "plain_cpu_ms": plain_ms,
        "plain_added_ms": added_ms,
        "plain": plain_ms / (plain_ms - added_ms),
        "attributed_cpu_ms": median(cpu_ms[True]),
        "attributed": median(each / plain for plain, each in zip(*cpu_ms.values(), strict=True)),
    }


def _answer_ms() -> float:
    """The CPU time to record an HTLC's arrival time and blinding, and to look them up for its fulfill."""
    answers = HtlcResponder(_StubUpstream(), process_time, SECRET)
    key = HtlcKey(ChannelId(SECRET), False, 0)
    htlc = relay.IncomingHtlc(key=key, amount_msat=1, payment_hash=SECRET, cltv_expiry=0, onion=b"")
    opened, settle = relay.DecodedOnion(HopPayload(), b"", SECRET), SettleHtlc(key, SECRET)

    def answer() -> None:
        answers.arrived(key, SECRET, relay.blinded_onion_hash(htlc, opened))
        answers.settle(settle)
        answers.forget(key)

    return _cpu_ms(answer)


def _signal_ms() -> float:
    """Reading and writing the accountable signal."""
    bare = bolt2.UpdateAddHtlc(ChannelId(SECRET), 0, 1, SECRET, 0, bytes(ONION_LENGTH))
    signalled = replace(bare, accountable=bolt2.UNACCOUNTABLE)
    return max(0.0, _cpu_ms(lambda: decode(encode(signalled))) - _cpu_ms(lambda: decode(encode(bare))))


def _cpu_ms(work: Callable[[], object]) -> float:
    """The median of the rounds."""
    spent_s = []
    for _ in range(ROUNDS):
        began_s = process_time()
        for _ in range(FORWARDS_A_ROUND):
            work()
        spent_s.append(process_time() - began_s)
    return median(spent_s) / FORWARDS_A_ROUND * 1_000
