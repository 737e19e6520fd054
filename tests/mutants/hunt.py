"""Explores seed after seed with the node that PYTHONPATH names, and tells the first that breaks as a line of JSON.

`hunt.py chain|other|WORKLOAD,WORKLOAD TRIES SEED ...`
"""

import json
import sys
import time

import msgspec

from lnsim.commands.explore.generate import scenario_of, with_faults
from lnsim.commands.explore.search import try_seed
from lnsim.commands.explore.world import find_violations
from lnsim.scenario import workloads as wl


def hunt(seeds):
    began_s = time.perf_counter()
    for tried, seed in enumerate(seeds, 1):
        found = try_seed(None, seed, find_violations)
        if found.complaints:
            faults = [each for each in found.scenario.workloads if _disturbs(each)]
            return {
                "seed": seed,
                "tried": tried,
                "seconds": time.perf_counter() - began_s,
                "complaints": found.complaints,
                "faults": sorted({type(each).__struct_config__.tag for each in faults}),
            }
    return {"seed": None, "tried": len(seeds), "seconds": time.perf_counter() - began_s}


def likely_first(seeds, about):
    """In order, but first the seeds with force closes (`chain`), without them (`other`), or with the named workloads and channel types."""

    def unlikeliness(seed):
        scenario = with_faults(scenario_of(seed), seed)
        workloads = scenario.workloads
        if about in ("chain", "other"):
            return any(isinstance(each, wl.ByForce | wl.DataLoss) for each in workloads) is (about == "other")
        types = {each.channels.type for each in scenario.topology.peers.values() if each.channels}
        return len(set(about.split(",")) - types - {word for each in workloads for word in _words(each)})

    return sorted(seeds, key=unlikeliness)


def _words(workload):
    """Its tag, alone and with the value of each text field: data_loss, data_loss:snapshot."""
    tag = type(workload).__struct_config__.tag
    return [tag, *(f"{tag}:{value}" for value in msgspec.structs.astuple(workload) if isinstance(value, str))]


def _disturbs(workload):
    return isinstance(workload, wl.Fault) or workload.start_s > 0


if __name__ == "__main__":
    about, tries, *numbers = sys.argv[1:]
    print(json.dumps(hunt(likely_first(map(int, numbers), about)[: int(tries)])))
