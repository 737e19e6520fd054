"""Random payments, splices, blocks and interruptions between two honest channels never close one."""

from random import Random

import pytest
from channel_pair import ONION, preimage
from splice_pair import SplicePair, confirm

from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings
from node.channel.model import ChannelLifecycle, UpdateState
from node.crypto.hashes import sha256
from node.wire import bolt1

STEPS = 250
WEIGHTS = {
    "deliver": 60,
    "sign": 12,
    "add": 5,
    "resolve": 5,
    "fee": 1,
    "splice": 5,
    "mine": 1,
    "see": 3,
    "cut": 1,
}


class Run:
    def __init__(self, seed):
        self.random = Random(seed)
        self.pair = SplicePair(announce=seed % 2 == 0)
        self.feerate_per_kw = 1_000
        self.mined = []
        self.seen = {end.name: 0 for end in self.pair.ends}

    def deliver(self, end):
        if end.outbox:
            self.pair.deliver(end)

    def sign(self, end):
        end.do(ev.SignCommitment())

    def add(self, end):
        amount_msat = self.random.choice((1_001, 3_000_001, 90_000_000))
        end.do(ev.Add(1, amount_msat, sha256(preimage(1)), self.pair.height + 900, ONION))

    def resolve(self, end):
        for htlc in list(end.channel.received.values())[:2]:
            if htlc.state is UpdateState.COMMITTED:
                end.do(ev.Fulfill(htlc.id, preimage(1)) if htlc.id % 3 else ev.Fail(htlc.id, b"no"))

    def fee(self, end):
        end.do(ev.ProposeFeerate(self.random.randrange(1_000, 5_000)))

    def splice(self, end):
        self.feerate_per_kw = self.feerate_per_kw * 11 // 10 if end.candidates else 1_000
        amount_sat = self.random.choice((-250_000, -20_000, 0, 30_000, 700_000))
        self.pair.start(end, amount_sat, self.feerate_per_kw, is_rbf=bool(end.candidates))

    def mine(self, end):
        signed = [each.splice.tx for each in end.candidates if each.splice.tx]
        if signed and len(self.mined) == end.channel.splicing.index:
            self.pair.height += 6
            self.mined.append((self.random.choice(signed), self.pair.height - 5))

    def see(self, end):
        """Each side hears of blocks at its own time."""
        for tx, height in self.mined[self.seen[end.name] :]:
            confirm(end, tx, height)
        self.seen[end.name] = len(self.mined)
        end.do(ev.NewBlock(self.pair.height))

    def cut(self, end):
        if self.random.random() < 0.5:
            end.restart()
        self.pair.disconnect()
        self.pair.reconnect()

    def check(self):
        for end in self.pair.ends:
            ch = end.channel
            assert ch.phase is ChannelLifecycle.NORMAL, ch.failure
            assert all(fundings.has_commitment(ch, each) for each in (fundings.current(ch), *end.candidates))
            for on in fundings.on_candidates(ch):
                assert min(on.local_commit.local_msat, on.local_commit.remote_msat) >= 0


def run(seed, steps=STEPS):
    world = Run(seed)
    pair = world.pair
    for action in world.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=steps):
        getattr(world, action)(world.random.choice(pair.ends))
        world.check()
    pair.settle()
    for end in pair.ends:
        world.see(end)
    pair.settle()
    pair.assert_healthy()
    for end in pair.ends:
        assert end.channel.splicing.index == len(world.mined)
        assert not end.sent(bolt1.Warning)
    return len(pair.alice.told(fx.SpliceSigned))


@pytest.mark.parametrize("seeds", [range(6), range(6, 12)], ids=str)
def test_random_splices(seeds):
    assert sum(map(run, seeds)) >= len(seeds)
