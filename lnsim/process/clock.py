"""A wall clock that several processes share, and that a test can move forward.

`python -m lnsim.process.clock FILE MODULE ARGUMENT...` runs the `main` of a command's module on that clock.
"""

import mmap
import struct
import sys
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

from node.runtime import runtime
from node.runtime.periodic_thread import since_boot_s

OFFSET_S = struct.Struct("d")


class SharedClock:
    """The offset from the machine's clock, in a file that every process maps into its memory."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._offset_s = 0.0
        path.write_bytes(OFFSET_S.pack(0.0))

    def advance(self, seconds: float) -> None:
        self._offset_s += seconds
        with self.path.open("r+b", buffering=0) as file:
            file.write(OFFSET_S.pack(self._offset_s))

    def command(self, module: str) -> list[str]:
        """-P keeps an application's own modules in the working directory out of that process."""
        return [sys.executable, "-P", "-m", __name__, str(self.path), module]


def follow(path: Path) -> None:
    """Make `time.time` of this process the shared clock. Monotonic clocks, and so timeouts, are unaffected."""
    with path.open("rb") as file:
        mapped = mmap.mmap(file.fileno(), OFFSET_S.size, access=mmap.ACCESS_READ)

    def shifted(clock: Callable[[], float]) -> Callable[[], float]:
        return lambda: clock() + float(OFFSET_S.unpack_from(mapped)[0])

    time.time = shifted(time.time)
    # As after a suspend, the time has really passed. A jump of `time.time` alone would be ignored (decision 73).
    vars(runtime)["since_boot_s"] = shifted(since_boot_s)


if __name__ == "__main__":
    follow(Path(sys.argv.pop(1)))
    import_module(sys.argv.pop(1)).main()
