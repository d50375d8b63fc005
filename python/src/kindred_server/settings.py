"""Settings from arguments or the environment."""

import os
from collections.abc import Iterable

from .errors import ConfigurationError


def read_setting(value: str | None, argument: str, variable: str) -> str:
    """Returns the argument or else the variable, without the BOM and line end of a file that it was read from."""
    text = (os.environ.get(variable, "") if value is None else value).removeprefix("\ufeff").strip()
    if not text:
        raise ConfigurationError(f"{argument} is missing; pass it or set {variable}, which `kindred dev` can print")
    return text


def as_list(values: str | Iterable[str]) -> list[str]:
    return [values] if isinstance(values, str) else list(values)
