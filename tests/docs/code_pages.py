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


def decisions() -> str:
    files = sorted((ROOT / "docs" / "decisions").glob("0*.md"))
    return "\n".join(
        f"- [{path.read_text().splitlines()[0].removeprefix('# ')}]({path.name})" for path in files
    )
