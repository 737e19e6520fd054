"""What a backend's heap gains once its caches are full: `python tests/heap/measure.py`. It needs glibc.

The real caches take hours to fill, and look like a leak meanwhile. See docs/benchmarks.md.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from lnsim.metrics.recorder import TimeSeries
from lnsim.metrics.trend import line
from lnsim.process.process import command

HERE = Path(__file__).parent
SPEEDUP = 6  # of soak.yaml here, over the scenario `soak`
WARM_UP_S = 80.0  # until the numbers of channels and of unexpired onions are steady
MIN_SHOWN_PER_MINUTE = 0.5


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "samples"
        probe = {"PYTHONPATH": str(HERE / "probe"), "PYTHONMALLOC": "malloc", "HEAP_SAMPLES": str(path)}
        run = [*command("lnsim"), "run", str(HERE / "soak.yaml"), "--seed", "1"]
        subprocess.run(run, env=os.environ | probe, stdout=sys.stderr, check=True)
        samples = [json.loads(text) for text in path.read_text().splitlines()]
    samples = [(at_s, sizes) for at_s, sizes in samples if at_s >= samples[0][0] + WARM_UP_S]
    times_s = [at_s for at_s, _ in samples]
    minutes = (times_s[-1] - times_s[0]) * SPEEDUP / 60
    sys.stdout.write(f"Growth in each minute of `soak`, over {minutes:.0f} of them, and the last value:\n")
    for name in samples[-1][1]:
        first, last = line(TimeSeries(times_s, [sizes.get(name, 0) for _, sizes in samples]))
        if name.startswith("bytes") or (last - first) / minutes >= MIN_SHOWN_PER_MINUTE:
            sys.stdout.write(f"{(last - first) / minutes:12,.1f} {last:14,.0f}  {name}\n")


if __name__ == "__main__":
    main()
