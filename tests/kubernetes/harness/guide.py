"""The guides' executable blocks: a fenced `sh` block after a line `<!-- test: NAME -->`."""

import re
from dataclasses import dataclass

from harness.paths import ROOT
from harness.shell import Failure, require

MARKER = re.compile(r"^ *<!-- test: (\S+) -->\n(?:```sh\n(.*?)^```$)?", re.MULTILINE | re.DOTALL)


@dataclass
class Block:
    name: str
    place: str
    text: str
    was_run: bool = False


class Guide:
    def __init__(self) -> None:
        self.blocks: list[Block] = []
        for page in sorted(ROOT.glob("docs/**/*.md")):
            text = page.read_text()
            for match in MARKER.finditer(text):
                line = text.count("\n", 0, match.start()) + 1
                place = f"{page.relative_to(ROOT)}:{line}"
                if match[2] is None:
                    raise Failure(f"{place}: the marker is not followed by an unindented sh block")
                self.blocks.append(Block(match[1], place, match[2]))

    def script(self, name: str) -> str:
        """The blocks with this name, in order. They count as run from now on."""
        blocks = [block for block in self.blocks if block.name == name]
        require(bool(blocks), f"no guide has a block named {name}")
        for block in blocks:
            block.was_run = True
        # `set -e` ignores a failure on the left of `&&`.
        return "".join(f"{block.text}(exit $?)\n" for block in blocks)

    def not_run(self) -> list[str]:
        return [f"{block.name} ({block.place})" for block in self.blocks if not block.was_run]
