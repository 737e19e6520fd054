"""The commands of a guide, typed on the machines that its `# on HOST` comments name."""

import re
import time
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs" / "operate"
TOKEN = re.compile(r"lnjoin1\.[\w-]+")
OURS = re.compile(r"\b(?:lnnode|lntor) [a-z]")
SIGNET_RPC_PORT, REGTEST_RPC_PORT = "38332", "18443"


def checked(script: str) -> str:
    """It ends at the first line that fails; `set -e` overlooks the first command of `a && b`."""
    return "".join(f"{line}\n(exit $?)\n" for line in script.splitlines())


class Guide:
    def __init__(self, page: str, machines: dict, **placeholders: str) -> None:
        self.text = (DOCS / page).read_text()
        self._machines = machines
        self.placeholders = {SIGNET_RPC_PORT: REGTEST_RPC_PORT, **placeholders}

    def filled(self, text: str) -> str:
        return re.sub(r"\w+", lambda word: self.placeholders.get(word[0], word[0]), text)

    def blocks(self, heading: str, language: str = "sh") -> list[str]:
        section = self.text.split(f"# {heading}\n")[1].split("\n## ")[0]
        return re.findall(rf"^```{language}[^\n]*\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)

    def steps(self, heading: str) -> list[tuple[str, str]]:
        """Each host with what is typed there."""
        _, *parts = re.split(r"^# on (\w+)\n", "".join(self.blocks(heading)), flags=re.MULTILINE)
        return list(zip(parts[::2], parts[1::2], strict=True))

    def commands_of_ours(self, heading: str) -> list[str]:
        return [
            line for _, script in self.steps(heading) for line in script.splitlines() if OURS.search(line)
        ]

    def follow(self, heading: str, **instead: str) -> str:
        """Everything that was printed. `instead`: the host that takes another's place."""
        printed = ""
        for host, script in self.steps(heading):
            began_s = time.monotonic()
            said = self._machines[instead.get(host, host)].run(checked(self.filled(script))).stdout
            print(f"{instead.get(host, host)}# {script}{said}({time.monotonic() - began_s:.1f} s)")
            if tokens := TOKEN.findall(said):
                self.placeholders["FRONTEND_TOKEN" if "--max-members" in script else "TOKEN"] = tokens[-1]
            printed += said
        return printed
