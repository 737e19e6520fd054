"""Generates the protobuf modules and their type stubs from lndapi/protos/*.proto. Run it with the project's Python."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
PROTOS = Path("lndapi", "protos")


def generate(into: Path) -> None:
    plugin = Path(sys.executable).with_name("protoc-gen-mypy")
    sources = sorted(str(path.relative_to(ROOT)) for path in (ROOT / PROTOS).glob("*.proto"))
    outputs = (f"--python_out={into}", f"--mypy_out=quiet:{into}", f"--plugin=protoc-gen-mypy={plugin}")
    subprocess.run(
        [sys.executable, "-m", "grpc_tools.protoc", "-I.", *outputs, *sources], cwd=ROOT, check=True
    )


if __name__ == "__main__":
    generate(ROOT)
