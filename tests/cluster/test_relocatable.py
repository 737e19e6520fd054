"""The hosts see their virtualenv under another path than the one that it was made at."""

import subprocess
from zipfile import ZipFile

from machine import relocatable_venv


def wheel_of(directory, name, requires=""):
    """A wheel whose command prints its name."""
    info, path = f"{name}-1.dist-info", directory / f"{name}-1-py3-none-any.whl"
    with ZipFile(path, "w") as wheel:
        wheel.writestr(f"{name}.py", f"def main(): print({name!r})")
        wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n{requires}")
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{info}/entry_points.txt", f"[console_scripts]\n{name} = {name}:main\n")
        wheel.writestr(f"{info}/RECORD", "")
    return path


def test_commands_run_elsewhere_after_pip_had_to_install_them(tmp_path, monkeypatch, capfd):
    wheel_of(tmp_path, "needed")
    wheel = wheel_of(tmp_path, "wanted", "Requires-Dist: needed\n")
    # only pip knows where the dependency is
    for name, value in {"UV_OFFLINE": "1", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    relocatable_venv(tmp_path / "venv", wheel)
    assert "trying pip" in capfd.readouterr().err
    moved = (tmp_path / "venv").rename(tmp_path / "moved")
    assert subprocess.check_output([moved / "bin" / "wanted"], text=True) == "wanted\n"
