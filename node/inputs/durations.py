"""Parses durations such as `60s`, `5m` and `30d`."""

from node.errors import Refused

UNITS_S = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}


def seconds(text: str) -> float:
    """60s, 5m, 1h, 30d, or seconds alone. Raises Refused."""
    unit = UNITS_S.get(text[-1:])
    number = text if unit is None else text[:-1]
    try:
        value = float(number) * (unit or 1.0)
    except ValueError:
        value = -1.0
    if not 0 <= value < float("inf"):
        raise Refused(f'"{text}" is not a duration; use 60s, 5m or 1h')
    return value
