"""Text forms of values in API results."""

from typing import Any

from node.payment.custom_records import CustomRecords

View = dict[str, Any]


def optional_hex(data: bytes | None) -> str | None:
    return None if data is None else data.hex()


def format_scid(value: int | None) -> str | None:
    """BxTxO, as people write it."""
    return None if value is None else f"{value >> 40}x{value >> 16 & 0xFFFFFF}x{value & 0xFFFF}"


def format_records(records: CustomRecords) -> dict[str, str]:
    return {str(number): value.hex() for number, value in records}
