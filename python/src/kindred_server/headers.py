"""The headers of any framework's request."""

from collections.abc import Iterable
from typing import Protocol


class Headers(Protocol):
    """A Mapping would exclude Flask's headers."""

    def items(self) -> Iterable[tuple[str, str]]: ...
