"""Checks every API result of an in-process backend against its declaration, so that all tests test the schema too."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import msgspec

from node.schema.api import CALLS
from node.schema.openapi import result_types


def check(name: str, result: object) -> None:
    """Raises AssertionError for a field that is missing, undeclared or of another type."""
    sent, errors = msgspec.json.decode(msgspec.json.encode(result)), []
    for kind in result_types(CALLS[name]):
        try:
            declared = msgspec.convert(sent, kind)  # this drops undeclared fields
        except msgspec.ValidationError as error:
            errors.append(str(error))
            continue
        if declared == sent:
            return
        errors.append(f"undeclared fields {sorted(_paths(sent) - _paths(declared))}")
    raise AssertionError(f"the result of `{name}` is not as node/schema declares it: {'; '.join(errors)}")


def _paths(value: object, prefix: str = "") -> set[str]:
    if isinstance(value, dict):
        return {
            path for key, each in value.items() for path in (prefix + key, *_paths(each, f"{prefix}{key}."))
        }
    return {path for each in value for path in _paths(each, prefix)} if isinstance(value, list) else set()


def checking(call):
    """Wraps `Commands.call`."""

    async def lines(name, stream):
        async with aclosing(stream):
            async for line in stream:
                check(name, line)
                yield line

    async def checked(commands, name, /, **arguments):
        result = await call(commands, name, **arguments)
        if isinstance(result, AsyncIterator):
            return lines(name, result)
        check(name, result)
        return result

    return checked
