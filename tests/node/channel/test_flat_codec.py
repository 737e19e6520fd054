"""Grouping a struct's fields does not change the bytes that are stored."""

import pytest
from msgspec import Struct, ValidationError, field, msgpack

from node.channel.flat_codec import FlatCodec


class Flat(Struct, omit_defaults=True):
    id: int
    was_sent: bool = False
    alias: int | None = None
    htlcs: dict[int, int] = {}


class Group(Struct, frozen=True):
    sent: bool = field(default=False, name="was_sent")
    alias: int | None = None


class Grouped(Struct, frozen=True, kw_only=True):
    id: int
    group: Group = Group()
    htlcs: dict[int, int] = {}


CODEC = FlatCodec(Grouped, [Group])


@pytest.mark.parametrize(
    ("grouped", "flat"),
    [
        (Grouped(id=1), Flat(1)),
        (Grouped(id=1, group=Group(alias=0)), Flat(1, alias=0)),
        (Grouped(id=1, group=Group(True, 7), htlcs={2: 3}), Flat(1, True, 7, {2: 3})),
    ],
)
def test_the_bytes_are_those_of_the_flat_struct(grouped, flat):
    assert CODEC.encode(grouped) == msgpack.encode(flat)
    assert CODEC.decode(msgpack.encode(flat)) == grouped


@pytest.mark.parametrize(("stored", "named"), [({}, "`id`"), ({"id": 1, "was_sent": "yes"}, r"\$\.was_sent")])
def test_a_damaged_row_is_refused_with_its_stored_name(stored, named):
    with pytest.raises(ValidationError, match=named):
        CODEC.decode(msgpack.encode(stored))


def test_two_fields_cannot_share_a_stored_name():
    class Twice(Struct):
        alias: int = 0
        group: Group = Group()

    with pytest.raises(AssertionError, match="used twice"):
        FlatCodec(Twice, [Group])
