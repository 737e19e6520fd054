"""Two pure channels that open by dual funding, with a made-up wallet each, and a wire that can be cut."""

from collections import deque

from interactive_pair import KeyWallet
from msgspec.structs import replace

from node.channel import effects as fx
from node.channel import events as ev
from node.channel.dual import opening
from node.channel.dual.attempts import ask_wallet
from node.channel.dual.model import FundingParams
from node.channel.model import ChannelLifecycle, decode, encode
from node.channel.opening import output_script
from node.channel.parameters import (
    ChannelAcceptanceLimits,
    LocalParams,
    NegotiatedFeatures,
    OpenContext,
    OpenRequest,
)
from node.channel.step import step
from node.crypto.derivation import channel_keys
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.wire import bolt1, bolt2, codec
from node.wire.features import ChannelType

FEATURES = NegotiatedFeatures(
    dual_fund=True, scid_alias=True, zero_conf=True, quiesce=True, splice=True, zero_fee=True
)
POLICY = ChannelAcceptanceLimits()
HEIGHT = 100


class Side:
    def __init__(self, name, utxo_sat, **params):
        self.keys = channel_keys(sha256(name), 1, sha256(name + b" node"))
        self.node_id = public_key(self.keys.node_secret)
        self.wallet, self.utxo_sat, self.policy = KeyWallet(name), utxo_sat, POLICY
        self.params = LocalParams(chain_hash=bytes(32), shutdown_script=self.wallet.script, **params)
        self.ch = self.stored = None
        self.outbox, self.answers, self.effects = deque(), deque(), []
        self.reserved = set()  # txids; b"" for a selection

    def context(self, other, **changes):
        alias = int.from_bytes(self.node_id[:6], "big")
        return OpenContext(
            remote_node_id=other.node_id,
            params=self.params,
            features=FEATURES,
            alias=alias,
            height=HEIGHT,
            **changes,
        )

    def do(self, event):
        if self.ch is None:
            return ()
        return self.take(*step(self.ch, event, self.keys, self.policy))

    def take(self, ch, effects):
        self.ch = ch
        self.effects += effects
        for effect in effects:
            match effect:
                case fx.StoreChannel():
                    self.stored = encode(ch)
                case fx.SendMessage(message):
                    self.outbox.append(codec.decode(codec.encode(message)))
                case fx.BuildFundingTx():
                    self._contribute(ask_wallet(ch).request)
                case fx.Contribute(request):
                    self._contribute(request)
                case fx.SignContribution(tx):
                    self.reserved = self.reserved - {b""} | {tx.txid}
                    self.answers.append(ev.ContributionSigned(tx.txid, self.wallet.sign(tx)))
                case fx.ReleaseContribution(txid):
                    self.reserved.discard(txid)
        if ch is not None and ch.phase is ChannelLifecycle.FORGOTTEN:
            self.ch = self.stored = None
        return effects

    def _contribute(self, request):
        self.reserved.add(b"")
        rate, is_initiator = request.feerate_per_kw, request.is_initiator
        ours = self.wallet.contribute(request.amount_sat, rate, is_initiator=is_initiator, sat=self.utxo_sat)
        self.answers.append(ev.Contributed(ours))

    def restart(self):
        self.ch = self.stored and decode(self.stored)
        self.answers.clear()
        self.reserved.discard(b"")
        self.do(ev.NodeStarted(HEIGHT))

    def told(self, kind):
        return [each for each in self.effects if isinstance(each, kind)]

    def sent(self, kind):
        return [each.message for each in self.told(fx.SendMessage) if isinstance(each.message, kind)]

    def confirm(self, tx, height=HEIGHT + 1, depth=6):
        self.do(ev.NewBlock(height + depth - 1))
        funding = tx.txid, tx.funding_index
        return self.do(
            ev.FundingConfirmed(height, 1, output_script(self.ch), tx.parameters.funding_sat, funding)
        )


class DualPair:
    """`a` opens. `tamper(message)` may change what `b` sends, and `tamper_a` what `a` sends."""

    def __init__(
        self, b_sat=200_000, b_utxo_sat=3_000_000, *, may_sign_first=True, is_trusted=False, **request
    ):
        self.a = Side(b"alice", 5_000_000, to_self_delay=100)
        self.b = Side(b"bob", b_utxo_sat, dust_limit_sat=546, minimum_depth=2)
        self.b_terms = FundingParams(amount_sat=b_sat, max_fee_sat=5_000, may_sign_first=may_sign_first)
        self.is_trusted = is_trusted
        self.tamper = self.tamper_a = lambda message: message
        wanted = {
            "command_id": 1,
            "temporary_channel_id": b"",
            "funding_sat": 1_000_000,
            "feerate_per_kw": 2_500,
        }
        request = OpenRequest(
            **wanted | {"announce": False, "type": ChannelType(True, scid_alias=True)} | request
        )
        terms = FundingParams(amount_sat=request.funding_sat, max_fee_sat=50_000, min_depth=3)
        self.a.take(
            *opening.open_outgoing(request, self.a.context(self.b), terms, 1_000, self.a.keys, POLICY)
        )

    @property
    def sides(self):
        return self.a, self.b

    def move(self):
        """Deliver one message, or else one answer of a wallet. False at rest."""
        for sender, receiver, tamper in ((self.a, self.b, self.tamper_a), (self.b, self.a, self.tamper)):
            if sender.outbox:
                if (message := tamper(sender.outbox.popleft())) is not None:
                    self._deliver(receiver, message)
                return True
        for side in self.sides:
            if side.answers:
                side.do(side.answers.popleft())
                return True
        return False

    def _deliver(self, side, message):
        if isinstance(message, bolt2.OpenChannel2):
            context = side.context(self.a, allows_zero_conf=self.is_trusted)
            side.take(*opening.open_incoming(message, context, self.b_terms, side.keys, POLICY))
        elif side.ch is not None:
            side.do(ev.MessageReceived(message))
        elif isinstance(message, bolt2.ChannelMessage) and not isinstance(message, bolt2.TxAbort):
            side.outbox.append(bolt1.Error(message.channel_id, b"unknown channel"))

    def run(self, moves=1_000):
        """Returns whether it came to rest within so many moves."""
        return any(not self.move() for _ in range(moves))

    def reconnect(self, restarted=()):
        for side in self.sides:
            side.outbox.clear()
            if side in restarted:
                side.restart()
            side.do(ev.PeerDisconnected())
        for side in self.sides:
            side.do(ev.PeerConnected(FEATURES))

    def confirm(self, tx):
        for side in self.sides:
            side.confirm(tx)
        self.run()

    def check_usable(self):
        a, b = self.a.ch, self.b.ch
        assert (a.is_usable, b.is_usable) == (True, True)
        assert (a.local_commit.txid, a.remote_commit.txid) == (b.remote_commit.txid, b.local_commit.txid)
        assert (a.local_msat, a.remote_msat) == (b.remote_msat, b.local_msat)


def changing(kind, **changes):
    return lambda message: replace(message, **changes) if isinstance(message, kind) else message
