"""The CPU per forward of several source trees, under repeated turns of `lnsim bench relay`'s load.

Run it as `python tests/releases/forward_cpu.py OLD NEW`, where each is a directory with `node` and `lnsim`. All
clusters stay up, so a turn costs no start. With `--together`, a machine whose speed varies affects all alike.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import mean, median, stdev

SERVE = "--serve"


def serve(load: str, seconds: str) -> None:
    """Run the benchmark of the tree on PYTHONPATH, and repeat its load for each line on stdin."""
    import node
    from lnsim.commands.bench import relay
    from lnsim.commands.entry import main

    measure = relay._measure

    async def take_turns(context, cpu_s, users, turn_s, invoices):
        print(json.dumps(str(Path(node.__file__).parents[1])), flush=True)
        while await asyncio.to_thread(sys.stdin.readline):
            before_s = cpu_s()
            paid = await relay.pay(context, users, turn_s, invoices)
            used_s = cpu_s() - before_s
            assert not paid.failures, paid.failures
            await relay._prepare(context, users, invoices, paid.settled)
            print(json.dumps([used_s / paid.settled * 1_000, paid.settled / paid.duration_s]), flush=True)
        return await measure(context, cpu_s, users, turn_s, invoices)

    relay._measure = take_turns
    sys.argv[1:] = ["bench", "relay", "--load", load, "--seconds", seconds, "--json"]
    sys.exit(main())


def compare() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trees", nargs="+", type=lambda text: Path(text).resolve())
    parser.add_argument("--load", default="2:400")
    parser.add_argument("--seconds", default="5", help="of a turn")
    parser.add_argument("--rounds", type=int, default=16)
    parser.add_argument("--together", action="store_true", help="load all at once: on a busy machine")
    options = parser.parse_args()
    if options.rounds < 2:
        parser.error(f"--rounds: {options.rounds} gives no spread; use 2 or more")
    with ExitStack() as stack:
        servers = []
        for tree in options.trees:
            server = subprocess.Popen(
                [sys.executable, "-P", __file__, SERVE, options.load, options.seconds],
                env=os.environ | {"PYTHONPATH": str(tree)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.callback(server.communicate)
            if (running := answer(server)) != str(tree):
                sys.exit(f"{tree} has no `node` package: that of {running} ran instead")
            servers.append((server, []))
        for number in range(options.rounds + 1):
            ordered = servers[::-1] if number % 2 else servers
            for group in [ordered] if options.together else [[entry] for entry in ordered]:
                for server, _ in group:
                    print(file=server.stdin, flush=True)
                for server, turns in group:
                    turn = answer(server)
                    if number:  # the first round warms up
                        turns.append(turn)
    for tree, (server, turns) in zip(options.trees, servers, strict=True):
        if server.returncode:
            sys.exit(f"the benchmark of {tree} failed")
        report(tree, turns, servers[0][1])


def answer(server: subprocess.Popen):
    return json.loads(server.stdout.readline() or sys.exit("a benchmark has ended early"))


def report(tree: Path, turns: list, first_turns: list) -> None:
    cpu_ms, per_s = zip(*turns, strict=True)
    ratios = [ms / first_ms for ms, (first_ms, _) in zip(cpu_ms, first_turns, strict=True)]
    error = 2 * stdev(ratios) / len(ratios) ** 0.5
    print(
        f"{tree}: median {median(cpu_ms):.3f} ms ({min(cpu_ms):.2f} to {max(cpu_ms):.2f}), {median(per_s):.0f}/s; "
        f"{mean(ratios):.3f} ± {error:.3f} of the first (mean of the rounds, two standard errors)"
    )


if __name__ == "__main__":
    if sys.argv[1:2] == [SERVE]:
        serve(*sys.argv[2:])
    else:
        compare()
