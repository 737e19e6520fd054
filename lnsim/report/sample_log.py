"""`--samples FILE`: each sample of each gauge, written at once, so that a long run that is cut short leaves them."""

import csv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lnsim.metrics.recorder import OnSample
from node.errors import Refused


@contextmanager
def sample_log(path: Path | None) -> Iterator[OnSample | None]:
    """Raises Refused: before the run where the file cannot be made, after it where a write failed."""
    if path is None:
        yield None
        return
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        file = path.open("w", encoding="utf-8", newline="", buffering=1)
    except OSError as error:
        raise Refused(f"--samples {path}: {error.strerror}; name another file") from None
    rows, errors = csv.writer(file, lineterminator="\n"), list[OSError]()

    def write(*row: object) -> None:
        try:
            rows.writerow(row)
        except OSError as error:
            errors[:] = [error]

    write("metric", "at_s", "value")
    try:
        yield lambda name, at_s, value: write(name, round(at_s, 3), value)
    finally:
        try:
            file.close()
        except OSError as error:
            errors[:] = [error]
    if errors:
        raise Refused(f"--samples {path}: {errors[0].strerror}; the file is incomplete")
