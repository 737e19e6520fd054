"""What a backend's heap gains once its caches are full: `python tests/heap/measure.py`. It needs glibc.

The real caches take hours to fill, and look like a leak meanwhile. See docs/benchmarks.md.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from string import Template

from lnsim.metrics.recorder import TimeSeries
from lnsim.metrics.trend import line
from lnsim.process.process import command

HERE = Path(__file__).parent
SPEEDUP = 6  # of soak.yaml here, over the scenario `soak`
CLOSING_S = 15  # for the last channels
MIN_DURATION_S = 160  # in half of it, the numbers of channels and of unexpired onions become steady
MIN_SHOWN_ENTRIES_PER_MINUTE = 0.5
MIN_SHOWN_BYTES_PER_MINUTE = 30


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--seconds", type=int, default=1_200, help="of load; the default equals all of `soak`"
    )
    parser.add_argument("--trace", action="store_true", help="show the source lines whose allocations grow")
    parser.add_argument("--samples", type=Path, help="keep the samples in this file, as JSON lines")
    options = parser.parse_args()
    if options.seconds < MIN_DURATION_S:
        parser.error(f"--seconds: {options.seconds} is too few; use {MIN_DURATION_S} or more")
    with tempfile.TemporaryDirectory() as directory:
        path, scenario = (
            (options.samples or Path(directory) / "samples").resolve(),
            Path(directory) / "soak.yaml",
        )
        path.write_text("")
        template = Template((HERE / "soak.yaml").read_text())
        scenario.write_text(
            template.substitute(duration_s=options.seconds, churn_s=options.seconds - CLOSING_S)
        )
        probe = {"PYTHONPATH": str(HERE / "probe"), "PYTHONMALLOC": "malloc", "HEAP_SAMPLES": str(path)}
        probe["HEAP_TRACE"] = "yes" if options.trace else ""
        run = [*command("lnsim"), "run", str(scenario), "--seed", "1"]
        subprocess.run(run, env=os.environ | probe, stdout=sys.stderr, check=True)
        samples = [json.loads(text) for text in path.read_text().splitlines()]
    # The second half of the load: afterwards the heap shrinks, which would flatter the slope.
    end_s = samples[0][0] + options.seconds - CLOSING_S
    report([(at_s, sizes) for at_s, sizes in samples if end_s - options.seconds / 2 <= at_s <= end_s])


def report(samples) -> None:
    times_s = [at_s for at_s, _ in samples]
    minutes = (times_s[-1] - times_s[0]) * SPEEDUP / 60
    sys.stdout.write(f"Growth in each minute of `soak`, over {minutes:.0f} of them, and the last value:\n")
    for name in samples[-1][1]:
        first, last = line(TimeSeries(times_s, [sizes.get(name, 0) for _, sizes in samples]))
        least = MIN_SHOWN_BYTES_PER_MINUTE if name.startswith("allocated") else MIN_SHOWN_ENTRIES_PER_MINUTE
        if name.startswith("bytes") or (last - first) / minutes >= least:
            sys.stdout.write(f"{(last - first) / minutes:12,.1f} {last:14,.0f}  {name}\n")


if __name__ == "__main__":
    main()
