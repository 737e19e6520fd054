"""Branch coverage of the money code under `lnsim explore`: which seeds reach which branch.

`branches.py run FILE FIRST COUNT` appends a line for each seed to FILE. `branches.py show FILE [WORD ...]` prints the
totals, and the branches that no seed reached in the files that have one of the words in their path.

A branch is the body of a function, loop, case or handler, or either side of an `if`. Each sets one byte, which is
far cheaper than tracing.
"""

import ast
import builtins
import json
import sys
import time
from importlib.machinery import SourceFileLoader
from pathlib import Path

NODE = Path(__file__).parents[2] / "node"
AREAS = {
    "wallet": ("wallet/", "backend/chain/wallet/", "backend/chain/bitcoind/bitcoind_wallet.py"),
    "blinded paths": ("payment/blinded", "payment/path_entry.py", "backend/payments/blinded_invoices.py"),
    "offers and refunds": ("payment/bolt12/", "backend/offers/"),
    "LSP": ("payment/lsps/", "backend/lsp/"),
    "deadlines and sweeps": (
        "channel/deadlines.py",
        "channel/chain.py",
        "channel/onchain/",
        "feebump/",
        "backend/chain/feebump/",
    ),
    "other payment code": ("payment/", "backend/payments/", "backend/relay/"),
}
BODIES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.For, ast.AsyncFor, ast.While, ast.ExceptHandler)


def area_of(file):
    return next((area for area, prefixes in AREAS.items() if file.startswith(prefixes)), None)


def instrument(tree, file, branches):
    """Make each branch of the tree set its byte, and append (file, line, kind) to `branches`."""

    def mark(block, line, kind):
        statement = ast.parse(f"__reached__[{len(branches)}] = 1").body[0]
        for node in ast.walk(statement):
            node.lineno = node.end_lineno = line
        has_docstring = block and isinstance(getattr(block[0], "value", None), ast.Constant)
        block.insert(1 if has_docstring and isinstance(block[0], ast.Expr) else 0, statement)
        branches.append((file, line, kind))

    for node in list(ast.walk(tree)):
        if isinstance(node, BODIES):
            if ast.unparse(node.body[-1]) != "..." and len(node.body) > isinstance(
                getattr(node.body[0], "value", None), ast.Constant
            ):
                mark(node.body, node.lineno, "body")
        elif isinstance(node, ast.match_case) and "assert_never" not in ast.unparse(node.body[0]):
            mark(node.body, node.pattern.lineno, "body")
        elif isinstance(node, ast.If):
            mark(node.body, node.lineno, "true")
            mark(node.orelse, node.lineno, "false")


def instrumented():
    """Of every money file: its code by path, and all branches in the order of their bytes."""
    code, branches = {}, []
    for path in sorted(NODE.rglob("*.py")):
        if area_of(file := path.relative_to(NODE).as_posix()):
            tree = ast.parse(path.read_text())
            instrument(tree, file, branches)
            code[str(path)] = compile(tree, path, "exec")
    return code, branches


def run(file, seeds):
    code, branches = instrumented()
    builtins.__reached__ = reached = bytearray(len(branches))
    get_code = SourceFileLoader.get_code
    SourceFileLoader.get_code = lambda loader, name: code.get(loader.path) or get_code(loader, name)
    from lnsim.commands.explore.search import try_seed  # only now: the node is instrumented
    from lnsim.commands.explore.world import find_violations

    for seed in seeds:
        began_s = time.process_time()
        complaints = try_seed(None, seed, find_violations).complaints
        row = {"seed": seed, "cpu_s": round(time.process_time() - began_s, 1), "complaints": complaints}
        print(row, flush=True)
        with file.open("a") as out:
            print(
                json.dumps(row | {"reached": [b for b, hit in zip(branches, reached, strict=True) if hit]}),
                file=out,
            )
        reached[:] = bytes(len(reached))


def show(file, words):
    rows = [json.loads(line) for line in file.read_text().splitlines()]
    reached, branches = {tuple(branch) for row in rows for branch in row["reached"]}, instrumented()[1]
    for name, line, kind in sorted(set(branches) - reached):
        if any(word in name for word in words):
            print(f"{name}:{line} {kind}: {(NODE / name).read_text().splitlines()[line - 1].strip()}")
    for area in AREAS:
        own = {branch for branch in branches if area_of(branch[0]) == area}
        print(f"{area}: {len(own & reached)} of {len(own)} branches in {len(rows)} seeds")


if __name__ == "__main__":
    command, target, *more = sys.argv[1:]
    if command == "run":
        run(Path(target), range(int(more[0]), int(more[0]) + int(more[1])))
    else:
        show(Path(target), more)
