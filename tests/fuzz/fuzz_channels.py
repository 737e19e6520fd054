"""Channels for the fuzzer: at many moments of a life, and after each kind of close."""

from channel_pair import ANCHORS, FEERATES, HEIGHT, STATIC, Pair, preimage

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.commitments import published
from node.channel.onchain.spends import breach_awaiting_log
from node.channel.step import step


def lives():
    """Both sides after every message of an HTLC that comes and goes."""
    found = []
    for kind in (ANCHORS, STATIC):
        pair = Pair().ready(kind)
        ids = [pair.add(pair.alice, 30_000_000), pair.add(pair.bob, 20_000_000, seed=2)]
        for _ in range(30):
            before = len(pair.transcript)
            found += [(end.channel, end.keys, end.policy) for end in pair.ends]
            told = pair.transcript
            pair.settle(until=lambda before=before, told=told: len(told) > before)
            if len(told) == before:
                break
        pair.fulfill(pair.bob, ids[0])
        pair.fail(pair.alice, ids[1])
        found += [(end.channel, end.keys, end.policy) for end in pair.ends]
    return found


def closed_channels():
    """Alice's channel with HTLCs of both sides, ended by our commitment, by the peer's, and by a revoked one."""
    found = []
    for kind in (ANCHORS, STATIC):
        pair = Pair().ready(kind)
        alice, bob = pair.ends
        pair.add(alice, 30_000_000)
        pair.add(bob, 20_000_000, seed=2)
        pair.settle()
        revoked = published(bob.channel, bob.keys)
        pair.add(alice, 25_000_000, seed=3)
        pair.settle()
        alice.do(ev.Fulfill(0, preimage(2)))
        for tx in (published(alice.channel, alice.keys), published(bob.channel, bob.keys), revoked):
            channel, _ = step(alice.channel, ev.FundingSpent(tx, HEIGHT + 10), alice.keys, alice.policy)
            if breach_awaiting_log(channel) is not None:
                gone = tuple(effect.data for effect in alice.told(fx.StoreRevocationLog))
                channel, _ = step(channel, ev.RevocationLogLoaded(gone, b""), alice.keys, alice.policy)
            found.append((channel, alice.keys, alice.policy))
    return found


class Heard(Pair):
    """Keeps what both ends say."""

    def __init__(self):
        super().__init__()
        self.said = []

    def deliver(self, sender):
        self.said.append(sender.outbox[0])
        return super().deliver(sender)


def said():
    """What goes between two ends that open, add HTLCs, end them, and close: for the fuzzer to begin with."""
    pair = Heard().ready()
    ids = [pair.add(pair.alice, 30_000_000), pair.add(pair.bob, 20_000_000, seed=2)]
    pair.settle()
    pair.fulfill(pair.bob, ids[0])
    pair.fail(pair.alice, ids[1])
    pair.alice.do(ev.StartMutualClose(5, b"", FEERATES))
    pair.settle()
    return pair.said
