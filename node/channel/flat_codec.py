"""Stores a struct whose fields are grouped in smaller structs as one flat msgpack map."""

from collections.abc import Collection
from typing import Any, Generic, TypeVar

from msgspec import Struct, defstruct, field
from msgspec.msgpack import Decoder, Encoder
from msgspec.structs import FieldInfo, astuple, fields

T = TypeVar("T", bound=Struct)


class FlatCodec(Generic[T]):
    """A group's fields take its place in the map, each under its `field(name=...)`. Defaults are left out."""

    def __init__(self, kind: type[T], groups: Collection[type[Struct]]) -> None:
        self._kind = kind
        outer = fields(kind)
        self._groups = [(index, each.type) for index, each in enumerate(outer) if each.type in groups]
        leaves = [leaf for each in outer for leaf in (fields(each.type) if each.type in groups else [each])]
        assert len({each.encode_name for each in leaves}) == len(leaves), "a stored name is used twice"
        self.flat = defstruct(kind.__name__, map(_declaration, leaves), omit_defaults=True, gc=False)
        self._encoder, self._decoder = Encoder(), Decoder(self.flat)

    def encode(self, value: T) -> bytes:
        values = list(astuple(value))
        for index, _ in reversed(self._groups):
            values[index : index + 1] = astuple(values[index])
        return self._encoder.encode(self.flat(*values))

    def decode(self, data: bytes) -> T:
        values = list(astuple(self._decoder.decode(data)))
        for index, group in self._groups:
            members = slice(index, index + len(group.__struct_fields__))
            values[members] = [group(*values[members])]
        return self._kind(**dict(zip(self._kind.__struct_fields__, values, strict=True)))


def _declaration(of: FieldInfo) -> tuple[str, Any, Any]:
    if callable(of.default_factory):
        return of.encode_name, of.type, field(default_factory=of.default_factory)
    return of.encode_name, of.type, field() if of.required else of.default
