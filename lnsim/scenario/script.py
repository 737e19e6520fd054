"""Loads a scripted workload: a Python file with `async def user(me)`. Errors give the file and line."""

import ast
import inspect
import runpy
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from node.errors import Refused

USER = "user"

Acts = Callable[[Any], Awaitable[object]]


def load_script(file: Path) -> Acts:
    """Runs the file, as an import does. Raises Refused."""
    try:
        found = runpy.run_path(str(file), run_name=file.stem).get(USER)
    except OSError as error:
        raise Refused(f"{file}: {error.strerror}; name a Python file beside the scenario") from error
    except Exception as error:
        raise Refused(blame(file, error)) from error
    if not inspect.iscoroutinefunction(found):
        raise Refused(f"{file.name}: has no `async def {USER}(me):`, which is what a user does")
    return found


def counters_of(file: Path) -> set[str]:
    """Names that the file may pass to `me.count`; where it passes a variable, any string that it does not measure."""
    tree = ast.parse(file.read_bytes())
    counted = _first_arguments(tree, "count")
    if any(isinstance(each, ast.Name) for each in counted):
        return _strings([tree]) - _strings(_first_arguments(tree, "measure"))
    return _strings(counted)


def _first_arguments(tree: ast.AST, method: str) -> list[ast.AST]:
    return [
        argument
        for call in ast.walk(tree)
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr == method
        for argument in (*call.args[:1], *(each.value for each in call.keywords if each.arg == "figure"))
    ]


def _strings(trees: list[ast.AST]) -> set[str]:
    nodes = (node for tree in trees for node in ast.walk(tree))
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def blame(file: Path, error: Exception) -> str:
    """The last line of the file that an error went through, and what it says."""
    lines = [
        frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == str(file)
    ]
    line = error.lineno if isinstance(error, SyntaxError) else lines[-1] if lines else None
    words = error.msg if isinstance(error, SyntaxError) else error
    return f"{file.name}, line {line}: {type(error).__name__}: {words}"
