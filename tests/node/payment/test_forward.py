"""Forwards: a preimage always settles upstream, and a failure is relayed only without one."""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from node.crypto.failures import build_failure, unwrap_failure
from node.payment.forward import (
    DownstreamAdded,
    DownstreamFailed,
    DownstreamFulfilled,
    DownstreamMalformed,
    DownstreamRefused,
    ForwardCircuit,
    step,
)
from node.payment.htlc import FailHtlc, HtlcKey, SettleHtlc
from node.wire import bolt4
from node.wire.bolt4 import decode_failure

OURS, THEIRS = b"\x01" * 32, b"\x02" * 32
PREIMAGE = b"\x03" * 32
UP = HtlcKey(b"\x0a" * 32, offered=False, htlc_id=1)
DOWN = HtlcKey(b"\x0b" * 32, offered=True, htlc_id=1)
FORWARD = ForwardCircuit(
    upstream=UP,
    shared_secret=OURS,
    payment_hash=b"\x04" * 32,
    amount_in_msat=1_100,
    amount_out_msat=1_000,
    cltv_expiry_in=140,
    cltv_expiry_out=100,
)


def failure_of(effects, secrets):
    (effect,) = effects
    assert isinstance(effect, FailHtlc)
    assert effect.key == UP
    index, message = unwrap_failure(secrets, effect.reason)
    return index, decode_failure(message)


def test_a_preimage_settles_upstream():  # bolt2.forwarding.preimage
    forward, effects = step(FORWARD, DownstreamAdded(DOWN))
    assert (forward.downstream, effects) == (DOWN, ())
    forward, effects = step(forward, DownstreamFulfilled(PREIMAGE))
    assert effects == (SettleHtlc(UP, PREIMAGE),)
    assert forward.fee_msat == 100
    assert msgpack.decode(msgpack.encode(forward), type=ForwardCircuit) == forward


def test_a_failure_gets_our_layer():  # bolt4.errors.return
    packet = build_failure(THEIRS, bolt4.encode_failure(bolt4.MppTimeout()))
    _, effects = step(FORWARD, DownstreamFailed(packet))
    assert failure_of(effects, (OURS, THEIRS)) == (1, bolt4.MppTimeout())


def test_a_malformed_onion_becomes_a_failure_of_ours():  # bolt2.removal.malformed
    _, effects = step(FORWARD, DownstreamMalformed(b"\x05" * 32, 0xC005))
    assert failure_of(effects, (OURS, THEIRS)) == (0, bolt4.InvalidOnionHmac(b"\x05" * 32))


def test_an_htlc_never_offered_gives_temporary_channel_failure():
    _, effects = step(FORWARD, DownstreamRefused())
    assert failure_of(effects, (OURS,)) == (0, bolt4.TemporaryChannelFailure(b""))


def test_an_on_chain_timeout_gives_permanent_channel_failure():
    _, effects = step(FORWARD, DownstreamFailed(b""))
    assert failure_of(effects, (OURS,)) == (0, bolt4.PermanentChannelFailure())


EVENTS = st.lists(
    st.sampled_from(
        (
            DownstreamAdded(DOWN),
            DownstreamRefused(),
            DownstreamFulfilled(PREIMAGE),
            DownstreamFailed(b"x" * 292),
            DownstreamFailed(b""),
            DownstreamMalformed(b"\x05" * 32, 0xC005),
        )
    ),
    max_size=8,
)


@settings(max_examples=100, deadline=None)
@given(EVENTS)
def test_never_fail_what_has_a_preimage(events):
    forward, learned = FORWARD, False
    for event in events:
        forward, effects = step(forward, event)
        if isinstance(event, DownstreamFulfilled):
            learned = True
            assert effects == (SettleHtlc(UP, PREIMAGE),)
        elif learned:
            assert effects == ()
