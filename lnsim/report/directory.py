"""Writes and reads a run's directory: result.json and report.html."""

from pathlib import Path

import msgspec

from lnsim.report.html import render
from lnsim.report.result import RunResult
from node.errors import Refused
from node.inputs.json_files import check_values, decode_json

RESULT = "result.json"
PAGE = "report.html"
MAX_RESULT_BYTES = 200_000_000  # a day's run has a hundredth of it: what is larger is another file
MAX_RESULT_VALUES = 10_000_000


def write(result: RunResult, directory: Path) -> Path:
    """Write result.json and report.html, and return the page's path. Raises Refused where they cannot be written."""
    page = directory / PAGE
    write_file(to_json(result), directory / RESULT)
    write_file(render(result).encode(), page)
    return page


def write_file(data: bytes, file: Path) -> None:
    """Raises Refused."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
    except OSError as error:
        raise Refused(f"{file}: cannot be written ({error.strerror}); name another directory") from None


def to_json(result: RunResult) -> bytes:
    return msgspec.json.encode({"verdict": result.verdict, **msgspec.structs.asdict(result)}) + b"\n"


def read_all(path: Path) -> list[RunResult]:
    """One run, or all that lie in a directory beside each other. Raises Refused as `read` does."""
    within = sorted(path.glob(f"*/{RESULT}")) if path.is_dir() and not (path / RESULT).exists() else []
    return [read(file) for file in within or [path]]


def read(path: Path) -> RunResult:
    """From a directory that `write` filled, or its result.json. Raises Refused that names file, field and remedy."""
    file = path / RESULT if path.is_dir() else path
    try:
        size = file.stat().st_size
        if size > MAX_RESULT_BYTES:
            raise Refused(
                f"{file}: {size:,} bytes is too large for a run's result; name the directory given to --report"
            )
        with file.open("rb") as opened:
            data = opened.read(size or MAX_RESULT_BYTES)  # a pipe or a device has no size
    except OSError as error:
        raise Refused(
            f"{file}: {error.strerror}; write one with `lnsim run SCENARIO --report {path}`"
        ) from None
    try:
        check_values(data, str(file), MAX_RESULT_VALUES)
        result = decode_json(data, str(file), RunResult)
    except Refused as error:
        raise Refused(
            f"{error}; this version of lnsim cannot read it; run the scenario again with --report"
        ) from None
    for name, series in result.series.items():
        if len(series.times) != len(series.values):
            raise Refused(
                f"{file}: series.{name} has {len(series.times)} times for {len(series.values)} values"
            )
    return result
