"""Checks that the API reference is complete, and writes its examples and the README's to a directory for mypy."""

import ast
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from pdoc.doc import Class, Doc, Module, Namespace

# Each of these needs an example.
ENTRY_POINTS = {
    "Backend",
    "Backend.events",
    "Backend.revoke_access",
    "DjangoMiddleware",
    "DjangoOidcMiddleware",
    "Kindred",
    "Kindred.watch_session",
    "KindredMiddleware",
    "SyncBackend",
    "SyncKindred",
    "SyncKindred.check",
    "WebhookApp",
    "WsgiMiddleware",
    "events",
    "session_of",
    "verify_webhook",
}


def public_items(item: Doc[Any]) -> Iterator[Doc[Any]]:
    """Yields what pdoc shows, except for constructors, which the docstring of their class describes."""
    yield item
    members = item.own_members if isinstance(item, Namespace) else []
    submodules = item.submodules if isinstance(item, Module) else []
    for member in [*members, *submodules]:
        if not member.name.startswith("_") and "@private" not in member.docstring:
            yield from public_items(member)


def own_docstring(item: Doc[Any]) -> str:
    # pdoc would fall back on the docstring of a base class.
    if isinstance(item, Class):
        definition = ast.parse(textwrap.dedent(item.source)).body[0]
        assert isinstance(definition, ast.ClassDef)
        return ast.get_docstring(definition) or ""
    return item.docstring


def examples(markdown: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", markdown, re.DOTALL)


def main(directory: Path) -> None:
    items = public_items(Module.from_name("kindred_server"))
    texts = {item.fullname.removeprefix("kindred_server."): own_docstring(item) for item in items}
    problems = [f"{name} is public, so it needs a docstring" for name, text in texts.items() if not text]
    problems += [f"{name} needs an example in its docstring" for name in ENTRY_POINTS if not examples(texts[name])]
    if problems:
        sys.exit("\n".join(sorted(problems)))

    texts["README"] = Path(__file__).with_name("README.md").read_text(encoding="utf-8")
    for name, text in texts.items():
        for number, code in enumerate(examples(text), 1):
            (directory / f"{name.replace('.', '_')}_example_{number}.py").write_text(code, encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
