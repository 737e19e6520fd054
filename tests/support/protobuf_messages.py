"""Hypothesis strategies for LND's protobuf messages."""

from google.protobuf.descriptor import FieldDescriptor as Field
from hypothesis import strategies as st

from lndapi.codec.declaration import slots

SCALARS = {
    Field.TYPE_BOOL: st.booleans(),
    Field.TYPE_STRING: st.text(max_size=20),
    Field.TYPE_BYTES: st.binary(max_size=40),
    Field.TYPE_DOUBLE: st.floats(allow_nan=False, allow_infinity=False),
    Field.TYPE_FLOAT: st.floats(-1, 1, width=32),
    Field.TYPE_INT32: st.integers(-(2**31), 2**31 - 1),
    Field.TYPE_INT64: st.integers(-(2**63), 2**63 - 1),
    Field.TYPE_UINT32: st.integers(0, 2**32 - 1),
    Field.TYPE_UINT64: st.integers(0, 2**64 - 1),
}


def messages(cls, is_wanted=lambda _: True, prefix=""):
    fields = {}
    for slot in slots(cls):
        if slot.message:
            value = messages(slot.message, is_wanted, f"{prefix}{slot.word}.")
        elif is_wanted(prefix + slot.word):
            value = st.sampled_from(sorted(slot.members)) if slot.members else SCALARS[slot.kind]
        else:
            continue
        if slot.is_list:
            value = st.lists(value, max_size=3)
        elif slot.is_map:
            key = cls.DESCRIPTOR.fields_by_name[slot.word].message_type.fields_by_name["key"]
            value = st.dictionaries(SCALARS[key.type], value, max_size=3)
        fields[slot.word] = value
    return st.fixed_dictionaries({}, optional=fields).map(lambda made: cls(**made))
