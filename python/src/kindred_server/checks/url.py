"""Comparison of a proof's `htu` with a request's URL, after the normalization of RFC 3986 §6.2.2 and §6.2.3."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from urllib.parse import quote, unquote_to_bytes

from ..errors import ConfigurationError

_ORIGIN = re.compile(
    r"(https?)://(\[[\w:.%~-]*\]|[\w.~!$&'()*+,;=-]+)(?::(?:0*(\d{1,5}))?)?(?=[/?#]|\Z)", re.ASCII | re.IGNORECASE
)
_DEFAULT_PORTS = {"http": 80, "https": 443}
# Proxies decode escapes such as `%40`, so these have one spelling. Only `%2F` and `/` stay distinct.
_DELIMITERS = ":@!$&'()*+,;="
# An escape, or a byte that a path cannot hold literally.
_RESPELLED = re.compile(rb"%[0-9A-Fa-f]{2}|[^\w.~/:@!$&'()*+,;=-]")


@dataclass(frozen=True)
class Url:
    """A normalized URL without query and fragment."""

    origin: str | None
    path: str | None
    proxied_path: str | None = None
    """The path at a proxy that has removed a prefix, if the server has not restored that in `path`."""

    @staticmethod
    def parse(text: str) -> "Url":
        origin, rest = _split_origin(text)
        return Url(origin, _normalize_path(rest.encode()))

    @staticmethod
    def of_request(scheme: str, host: str, target: bytes, proxied_target: bytes | None = None) -> "Url":
        """Plain concatenation would let a Host that contains `/` or `?` hide the real path."""
        origin, rest = _split_origin(f"{scheme}://{host}")
        paths = (_normalize_path(each) if each and each.startswith(b"/") else None for each in (target, proxied_target))
        return Url(None if rest else origin, *paths)

    def __str__(self) -> str:
        """Empty for an invalid URL."""
        return self.origin + self.path if self.origin and self.path else ""

    def expected(self, public_urls: Sequence["Url"]) -> list[str]:
        """The URLs that a proof for this request may name. Any `public_urls` replace its origin."""
        bases = [base for base in public_urls or [Url(self.origin, "/")] if base.origin]
        paths = [path for path in (self.path, self.proxied_path) if path]
        urls = (f"{base.origin}{public}" for base in bases for path in paths for public in _public_paths(base, path))
        return list(dict.fromkeys(urls))


def _public_paths(base: Url, path: str) -> list[str]:
    """A proxy may keep the prefix or remove it, and then turns the bare prefix into `/`."""
    prefix = (base.path or "").removesuffix("/")
    if prefix and path == "/":
        return [prefix + path, prefix]
    return [path, prefix + path] if f"{path}/".startswith(f"{prefix}/") else [prefix + path]


def quote_path(path: str | bytes) -> bytes:
    """Escapes a path that a server has decoded."""
    return quote(path, safe=f"/{_DELIMITERS}").encode()


def parse_public_urls(public_url: str | Iterable[str]) -> list[Url]:
    urls = []
    for text in [public_url] if isinstance(public_url, str) else public_url:
        url = Url.parse(text.strip())
        if url.origin is None or re.search(r"[?#,\s]", text.strip()):
            raise ConfigurationError(
                f"public_url {text!r} is not one http or https URL without a query; write it like "
                "https://chat.example/api, and pass several as a list"
            )
        urls.append(url)
    return urls


def _split_origin(text: str) -> tuple[str | None, str]:
    found = _ORIGIN.match(text)
    if found is None:
        return None, ""
    scheme, host = found[1].lower(), found[2].lower()
    port = int(found[3] or _DEFAULT_PORTS[scheme])
    origin = f"{scheme}://{host}" if port == _DEFAULT_PORTS[scheme] else f"{scheme}://{host}:{port}"
    return origin if port < 2**16 else None, text[found.end() :]


def _normalize_path(rest: bytes) -> str:
    raw = rest.partition(b"?")[0].partition(b"#")[0]
    path = _RESPELLED.sub(lambda found: quote(unquote_to_bytes(found[0]), safe=_DELIMITERS).encode(), raw).decode()
    kept: list[str] = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    if path.endswith(("/.", "/..")):
        kept.append("")
    return "/" + "/".join(kept)
