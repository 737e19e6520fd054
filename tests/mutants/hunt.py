"""Explores seed after seed with the node that PYTHONPATH names, and tells the first that breaks as a line of JSON.

`hunt.py plain|chain|other|WORKLOAD,WORKLOAD TRIES SEED ...`
"""

import json
import os
import sys
import time

import msgspec

from lnsim.commands.explore import world as runs
from lnsim.commands.explore.generate import has_adoptions, scenario_of, with_faults
from lnsim.commands.explore.search import search
from lnsim.scenario import workloads as wl
from lnsim.stages.world.world import World


def hunt(seeds):
    """Ends the process at the first complaint: a broken node can keep its run going for minutes."""
    began_s, complain = time.process_time(), World.report_violation

    begun = []  # each run's scenario and seed

    def run(scenario, seed):
        begun.append((scenario, seed))
        # `plant.py --root` may name a checkout that has only the second
        return getattr(runs, "first_violations", runs.find_violations)(scenario, seed)

    def report(complaints):
        scenario, seed = begun[-1]
        found = {
            "seed": seed if complaints else None,
            "tried": seeds.index(seed) + 1,
            "seconds": time.process_time() - began_s,
            "complaints": complaints,
            "faults": sorted(
                {type(each).__struct_config__.tag for each in scenario.workloads if _disturbs(each)}
            ),
        }
        print(json.dumps(found), flush=True)
        os._exit(0)

    def report_at_once(world, text):
        complain(world, text)
        world.close()
        report(world.complaints)

    World.report_violation = report_at_once
    for tried in search(None, iter(seeds), 1, None, run):
        if tried.complaints:
            report(tried.complaints)
    report(())


def likely_first(seeds, about):
    """In order, but first the seeds with force closes (`chain`), without them (`other`), or with the named workloads and channel types.

    Among equals, the seeds with slow workloads come last.
    """

    def unlikeliness(seed):
        scenario = with_faults(scenario_of(seed), seed)
        workloads = scenario.workloads
        is_forced = any(isinstance(each, wl.ByForce | wl.DataLoss) for each in workloads)
        is_slow = any(isinstance(each, wl.EdgeCases | wl.Negotiated | wl.FeeMarket) for each in workloads)
        if about in ("chain", "other"):
            return is_forced is (about == "other"), is_slow
        types = {each.channels.type for each in scenario.topology.peers.values() if each.channels}
        types |= {"standby"} if scenario.topology.cluster.standby else set()
        types |= {"adoptions"} if has_adoptions(seed) and "idle" in scenario.topology.peers else set()
        types |= {"multipart" for each in workloads if isinstance(each, wl.Payments) and each.multipart}
        return len(
            set(about.split(",")) - types - {word for each in workloads for word in _words(each)}
        ), is_slow

    return list(seeds) if about == "plain" else sorted(seeds, key=unlikeliness)


def _words(workload):
    """Its tag, alone and with the value of each text field: data_loss, data_loss:snapshot."""
    tag = type(workload).__struct_config__.tag
    return [tag, *(f"{tag}:{value}" for value in msgspec.structs.astuple(workload) if isinstance(value, str))]


def _disturbs(workload):
    return isinstance(workload, wl.Fault) or workload.start_s > 0


if __name__ == "__main__":
    about, tries, *numbers = sys.argv[1:]
    hunt(likely_first(map(int, numbers), about)[: int(tries)])
