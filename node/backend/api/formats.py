"""Text forms of values in API results."""

from typing import overload

from node.payment.custom_records import CustomRecords


def optional_hex(data: bytes | None) -> str | None:
    return None if data is None else data.hex()


@overload
def format_scid(value: int) -> str: ...
@overload
def format_scid(value: None) -> None: ...
def format_scid(value: int | None) -> str | None:
    """A short channel id as BLOCKxTXxOUTPUT."""
    return None if value is None else f"{value >> 40}x{value >> 16 & 0xFFFFFF}x{value & 0xFFFF}"


def format_records(records: CustomRecords) -> dict[str, str]:
    return {str(number): value.hex() for number, value in records}
