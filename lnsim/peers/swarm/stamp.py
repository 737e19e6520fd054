"""Embeds the send time in a gossip storm's channel_updates, to measure their propagation delay.

Sender and receiver may be in different processes, and the nodes between them relay the message unchanged.
BOLT 7 has nodes keep and relay the bytes after the fields of a channel_update, which its signature covers,
and BOLT 1 has them ignore odd TLV records there. So the time goes into a custom record, and all fields stay
realistic. It is Unix time from `runtime.now()`, which all processes of one machine or one simulation share.
"""

from struct import Struct

from node.gossip.raw import CHANNEL_UPDATE, CHANNEL_UPDATE_SIZE

# An odd type above 65,535, where BOLT 1 leaves room for experiments; as a bigsize, and the length of its value.
_RECORD = bytes.fromhex("fe0153574d") + b"\x08"
_VALUE = Struct(">Q")
_VALUE_AT = CHANNEL_UPDATE_SIZE + len(_RECORD)
_SIZE = _VALUE_AT + _VALUE.size
_UPDATE = CHANNEL_UPDATE.to_bytes(2, "big")


def stamp(now_s: float) -> bytes:
    """The TLV record to append to an update that is sent now."""
    return _RECORD + _VALUE.pack(round(now_s * 1e6))


def with_bad_signature(raw: bytes) -> bytes:
    """The update with another timestamp record, which invalidates its signature and marks it as invalid."""
    return raw[:_VALUE_AT] + bytes(_VALUE.size)


def stamped_s(raw: bytes) -> float | None:
    """The send time of a storm's update; 0 for an invalid one, and None for any other message."""
    if len(raw) != _SIZE or raw[:2] != _UPDATE or raw[CHANNEL_UPDATE_SIZE:_VALUE_AT] != _RECORD:
        return None
    microseconds: int = _VALUE.unpack_from(raw, _VALUE_AT)[0]
    return microseconds / 1e6
