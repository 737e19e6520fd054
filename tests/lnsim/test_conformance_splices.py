"""The conformance checker follows splices of two real channels, and objects to each altered message."""

import pytest
from channel_pair import codec, fx
from msgspec.structs import replace
from splice_pair import SplicePair, WalletEnd

from lnsim.conformance.listener import ConformanceChecker
from node.wire import bolt2

RECONNECT = "reconnect"


class Recording(WalletEnd):
    def __init__(self, seen):
        super().__init__("alice")
        self.seen = seen

    def take(self, effects):
        self.seen += [("alice", each.message) for each in effects if isinstance(each, fx.SendMessage)]
        super().take(effects)


class Recorded(SplicePair):
    """`seen` has the messages in the order in which Alice sends and receives them."""

    def ready(self, *arguments, **options):
        self.seen = []
        self.alice = Recording(self.seen)
        return super().ready(*arguments, **options)

    def deliver(self, sender):
        if sender is self.bob:
            self.seen.append(("bob", codec.decode(sender.outbox[0])))
        return super().deliver(sender)

    def reconnect(self):
        self.seen.append((RECONNECT, None))
        super().reconnect()


def complaints(pair, seen):
    found, session = [], ("f1", 0)
    checker = ConformanceChecker(found.append)
    checker.node_id = pair.alice.node_id
    checker.established(session, pair.bob.node_id)
    for sequence, (who, message) in enumerate(seen, 1):
        if who == RECONNECT:
            session = ("f1", sequence)
            checker.established(session, pair.bob.node_id)
        elif who == "alice":
            checker.said(session, codec.encode(message))
        else:
            checker.heard(session, sequence, codec.encode(message))
    return found


@pytest.fixture(scope="module")
def pair():
    """With an HTLC: a splice-in whose last tx_signatures is lost, its RBF, a payment, the lock, and a splice-out."""
    pair = Recorded()
    pair.add(pair.bob, 5_000_000, 9)
    pair.settle()
    pair.start(pair.alice, 100_000)
    pair.until(pair.bob, bolt2.TxSignatures)
    pair.bounce()
    tx = pair.splice(pair.alice, 100_000, 2_000, is_rbf=True)
    pair.pay(pair.alice)
    pair.lock(tx)
    pair.bounce()
    pair.splice(pair.bob, -50_000)
    pair.pay(pair.bob, seed=2)
    return pair


def test_honest_splices_break_no_rule(pair):
    assert complaints(pair, pair.seen) == []


@pytest.mark.parametrize(
    ("kind", "nth", "change", "words"),
    [
        (bolt2.Stfu, 0, {"initiator": 0}, "stfu as a reply to none"),
        (bolt2.Stfu, 1, None, "the channel is not quiescent"),
        (bolt2.SpliceInit, 0, {"funding_contribution_satoshis": 100_001}, "1100001 were agreed"),
        (bolt2.SpliceInit, 0, {"funding_feerate_perkw": 1_100}, "initiator pays"),
        (bolt2.TxAddInput, 0, {"serial_id": 1}, "parity"),
        (bolt2.TxAddInput, 0, {"sequence": 0xFFFFFFFE}, "does not signal RBF"),
        (bolt2.TxAddOutput, 0, {"sats": 100}, "dust"),
        (bolt2.TxComplete, 0, None, "out of turn"),
        (bolt2.TxSignatures, -1, {"shared_input_signature": None}, "shared_input_signature"),
        (bolt2.TxSignatures, -2, None, "its inputs are worth more"),
        (bolt2.TxSignatures, 1, {"witnesses": ()}, "0 witnesses for 1 inputs"),
        (bolt2.ChannelReestablish, 0, {"next_funding": None}, "no next_funding"),
        (bolt2.ChannelReestablish, 2, {"my_current_funding_locked": None}, "its last splice_locked"),
        (bolt2.TxInitRbf, 0, {"feerate": 1_040}, "below 1041"),
        (bolt2.StartBatch, 0, {"batch_size": 2}, "not one for each of 3 fundings"),
        (bolt2.StartBatch, 0, None, "commitment_signed"),
        (bolt2.SpliceLocked, 0, {"splice_txid": bytes(32)}, "not a pending splice"),
        (bolt2.CommitmentSigned, 2, {"htlc_signatures": ()}, "0 HTLC signatures"),
    ],
)
def test_an_altered_or_missing_message_is_a_violation(pair, kind, nth, change, words):
    seen = list(pair.seen)
    place = [number for number, (_, message) in enumerate(seen) if type(message) is kind][nth]
    who, message = seen.pop(place)
    if change is not None:
        seen.insert(place, (who, replace(message, **change)))
    (complaint,) = complaints(pair, seen)
    assert words in complaint


@pytest.mark.parametrize(
    ("kind", "words"), [(bolt2.Stfu, "after stfu"), (bolt2.StartBatch, "within a batch")]
)
def test_an_update_at_the_wrong_moment_is_a_violation(pair, kind, words):
    place = next(number for number, (_, message) in enumerate(pair.seen) if type(message) is kind)
    update = bolt2.UpdateFee(pair.alice.channel.channel_id, 300)
    (complaint,) = complaints(pair, [*pair.seen[: place + 1], ("alice", update)])
    assert words in complaint
