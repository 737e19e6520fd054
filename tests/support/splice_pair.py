"""Two channels that can splice, each with a wallet, and the chain events of their fundings."""

from types import SimpleNamespace

from channel_pair import ANCHORS, FEATURES, HEIGHT, End, Pair, assert_agree, params
from interactive_pair import KeyWallet
from msgspec.structs import replace

from node.bitcoin.transaction import TxOut, parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import fundings
from node.channel.commitments import published
from node.channel.interactive.fees import contribution_fee_sat
from node.channel.interactive.model import Contribution
from node.channel.model import ChannelLifecycle
from node.wire import codec

SPLICING = replace(FEATURES, quiesce=True, splice=True)
ADDRESS = b"\0\x20" + b"elsewhere".ljust(32, b".")
COMMAND = 42


class WalletEnd(End):
    """Its wallet signs at once, unless `is_slow`."""

    def __init__(self, name, policy=None):
        super().__init__(name, policy)
        self.wallet, self.is_slow = KeyWallet(name.encode()), False
        self.commitments = {}  # all that it could ever publish, by funding txid and number

    def take(self, effects):
        super().take(effects)
        if not self.is_slow:
            for effect in effects:
                if isinstance(effect, fx.SignContribution):
                    self.sign(effect.tx)

    def sign(self, tx):
        self.do(ev.ContributionSigned(tx.txid, self.wallet.sign(tx)))

    def remember(self):
        ch = self.channel
        for on in (ch, *fundings.on_candidates(ch)):
            key = on.funding.txid, on.local_commit.number
            if key not in self.commitments:
                self.commitments[key] = published(on, self.keys)

    @property
    def candidates(self):
        return self.channel.splicing.candidates

    @property
    def reply(self):
        return [each for each in self.told(fx.CommandReply) if each.command_id == COMMAND][-1]

    def published(self, why):
        return [each.tx for each in self.told(fx.PublishTx) if each.why == why]

    def get(self, message):
        return self.do(ev.MessageReceived(message))


class SplicePair(Pair):
    """Alice has 600,000 sat and Bob 400,000."""

    def __init__(self, kind=ANCHORS, features=SPLICING, **opening):
        super().__init__(WalletEnd("alice"), WalletEnd("bob"), features)
        self.height = HEIGHT + 6
        opening.setdefault("alice", params("alice", to_self_delay=100))
        opening.setdefault("bob", params("bob", dust_limit_sat=546))
        self.ready(kind, **opening)
        self.transcript.clear()

    def start(self, end, amount_sat, feerate_per_kw=1_000, *, is_rbf=False):
        """Splice in from the wallet, splice out to ADDRESS, or with 0 pay only the fee."""
        if amount_sat > 0:
            contribution = end.wallet.contribute(
                amount_sat,
                feerate_per_kw,
                is_initiator=True,
                has_shared_input=True,
                salt=end.channel.splicing.index,
            )
        else:
            contribution = Contribution(outputs=(TxOut(-amount_sat, ADDRESS),) if amount_sat else ())
            amount_sat -= contribution_fee_sat(
                feerate_per_kw, is_initiator=True, has_shared_input=True, outputs=contribution.outputs
            )
        return end.do(ev.StartSplice(COMMAND, amount_sat, feerate_per_kw, contribution, is_rbf))

    def splice(self, end, amount_sat, feerate_per_kw=1_000, *, is_rbf=False):
        """A whole negotiation, and its signed transaction."""
        self.start(end, amount_sat, feerate_per_kw, is_rbf=is_rbf)
        self.settle()
        tx = end.published("splice")[-1]
        assert end.reply == fx.CommandReply(COMMAND, None, txid_of(tx)), self.transcript
        return tx

    def until(self, end, kind, count=1):
        """Run until `end` has sent so many more of these. The last is still on its way."""
        wanted = len(end.sent(kind)) + count
        self.settle(until=lambda: len(end.sent(kind)) >= wanted)
        assert len(end.sent(kind)) >= wanted, self.transcript

    def flush(self, end):
        while end.outbox:
            self.deliver(end)

    def alter(self, end, **changes):
        """Change the last message that `end` has sent."""
        end.outbox[-1] = codec.encode(replace(codec.decode(end.outbox[-1]), **changes))

    def bounce(self):
        self.disconnect()
        self.transcript.clear()
        self.reconnect()
        self.settle()

    def mine(self, tx=None, blocks=3, ends=None):
        """Confirm `tx` in the next block, and add blocks until it has so many confirmations."""
        for end in ends or self.ends:
            if tx is not None:
                confirm(end, tx, self.height + 1)
            end.do(ev.NewBlock(self.height + blocks))
        if ends is None:
            self.height += blocks

    def lock(self, tx):
        self.mine(tx)
        self.settle()
        assert [end.channel.funding.txid for end in self.ends] == [txid_of(tx)] * 2

    def pay(self, sender, amount_msat=10_000_000, seed=1):
        htlc_id = self.add(sender, amount_msat, seed, expiry=self.height + 200)
        self.settle()
        self.fulfill(self.other(sender), htlc_id, seed)
        self.settle()

    def assert_healthy(self):
        """Both sides are at rest, hold the same commitments on every funding, and could adopt the session."""
        assert_agree(self)
        for end in self.ends:
            assert end.channel.phase is ChannelLifecycle.NORMAL, end.channel.failure
            assert end.channel.is_quiet, self.transcript
            assert not end.channel.is_paused
        both = (list(fundings.on_candidates(end.channel)) for end in self.ends)
        for alice, bob in zip(*both, strict=True):
            assert_agree(
                SimpleNamespace(alice=SimpleNamespace(channel=alice), bob=SimpleNamespace(channel=bob))
            )


def confirm(end, tx, height):
    """Report a mined transaction as the watches of the channel's fundings would."""
    end.do(ev.FundingSpent(tx, height, fundings.spent_by(end.channel, tx).outpoint))
    for funding in fundings.fundings(end.channel):
        if funding.info.txid == txid_of(tx):
            output = parse(tx).outputs[funding.info.output_index]
            end.do(ev.FundingConfirmed(height, 5, output.script, output.sat, funding.outpoint))


def unconfirm(end, tx):
    """A reorg removes a splice, and the mempool does not keep it."""
    for funding in fundings.fundings(end.channel):
        if funding.info.txid == txid_of(tx):
            end.do(ev.FundingUnconfirmed(funding.outpoint))
    end.do(ev.FundingUnspent(fundings.spent_by(end.channel, tx).outpoint))
