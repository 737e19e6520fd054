"""The smaller references, and the generated blocks of hand-written pages."""

import tomllib
from itertools import zip_longest

from markup import ROOT, codes, page, table

from lnsim.scenario.registry import runners
from lnsim.scenario.rules import CAPABILITIES, Capability
from lnsim.scenario.workloads import tag_of
from node.backend.features import FEATURES
from node.errors import ErrorCode
from node.wire.features import Feature


def error_codes() -> str:
    return page(
        "Error codes",
        "An [API](api.md) error has one of these in `code`, and a failed payment has one in `failure_code`. Programs\n"
        "should match on the code and never on the message. Codes are added, but not renamed or removed.",
        table(("Code", "Meaning"), ((f"`{code.value}`", code.description) for code in ErrorCode)),
    )


def feature_bits() -> str:
    def support(feature: Feature) -> str:
        if feature is Feature.OPTION_SUPPORTS_LSPS:
            return "optional, if `lsp.lsps1` or `lsp.lsps2` is set"
        settings = {
            Feature.OPTION_DUAL_FUND: "dual_funding",
            Feature.OPTION_QUIESCE: "quiescence` or `features.splicing",
            Feature.OPTION_SPLICE: "splicing",
        }
        if feature in settings:
            return f"optional, if `features.{settings[feature]}` is set"
        if feature is Feature.ZERO_FEE_COMMITMENTS:
            return "optional, if `features.zero_fee_commitments` is set"
        return (
            "required" if FEATURES.requires(feature) else "optional" if FEATURES.supports(feature) else "no"
        )

    rows = ((f"{each.value}/{each + 1}", f"`{each.name.lower()}`", support(each)) for each in sorted(Feature))
    return table(("Bits", "Feature", "Advertised"), rows)


def scenario_library() -> str:
    files = sorted((ROOT / "scenarios").glob("*.yaml"))
    rows = ((f"`{path.name}`", path.read_text().partition("\n")[0].removeprefix("# ")) for path in files)
    return table(("File", "Claim"), rows)


def stages() -> str:
    rows = [
        f"| Workloads | {' | '.join(map(str.capitalize, CAPABILITIES))} |",
        "|---" * (1 + len(CAPABILITIES)) + "|",
    ]
    for capability in Capability:
        tags = (
            f"`{tag_of(kind)}`"
            for kind, rules in runners().items()
            if rules.capability_of(kind) is capability
        )
        cells = ("yes" if capability in able else "" for able in CAPABILITIES.values())
        rows.append(f"| {', '.join(tags)} | {' | '.join(cells)} |")
    return "\n".join(rows)


def layers() -> str:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    columns = {each["containers"][0]: each["layers"] for each in contracts if "containers" in each}
    rows = zip_longest(*columns.values(), fillvalue="")
    head = tuple(f"In `{name}`" for name in columns)
    return table(
        head,
        (tuple(codes(layer.replace("|", " ").replace(":", " ").split()) for layer in row) for row in rows),
    )


DECISIONS_BY_SUBJECT = {
    "Channels and their safety": (9, 17, 34, 44, 52, 53, 54, 56, 64, 79, 91, 92, 93, 94, 102, 103),
    "Chain, wallet and fees": (18, 29, 30, 41, 42, 55, 83),
    "Payments, peers and gossip": (27, 35, 37, 38, 39, 40, 68, 69, 70),
    "Cluster": (10, 11, 12, 14, 22, 46, 47, 48, 49, 58, 99, 100, 101, 106),
    "Operation, storage and APIs": (16, 19, 23, 24, 32, 45, 72, 73, 81, 82, 104, 105),
    "Simulator": (7, 13, 21, 33, 43, 50, 60, 66, 85, 90, 95, 96, 97, 98, 107),
    "Code, libraries and tests": (1, 2, 3, 4, 5, 8, 15, 20, 26, 28, 51, 57, 89),
}


def decisions() -> str:
    subjects = {number: subject for subject, numbers in DECISIONS_BY_SUBJECT.items() for number in numbers}
    lines = {subject: [f"\n## {subject}\n"] for subject in DECISIONS_BY_SUBJECT}
    for path in sorted((ROOT / "docs" / "decisions").glob("0*.md")):
        assert int(path.name[:4]) in subjects, f"add {path.name} to DECISIONS_BY_SUBJECT"
        title = path.read_text().splitlines()[0].removeprefix("# ")
        lines[subjects[int(path.name[:4])]].append(f"- [{title}]({path.name})")
    return "\n".join(line for group in lines.values() for line in group)
