"""Reads the archives that scripts/image writes, and runs them with buildah."""

import json
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any


def member(archive: tarfile.TarFile, name: str | tarfile.TarInfo) -> IO[bytes]:
    file = archive.extractfile(name)
    assert file is not None, f"{name} is not a file"
    return file


class Image:
    def __init__(self, path: Path) -> None:
        self.path = path
        with tarfile.open(path) as archive:
            [manifest] = json.load(member(archive, "manifest.json"))
            self.config: dict[str, Any] = json.load(member(archive, manifest["Config"]))["config"]
        self.layers: list[str] = manifest["Layers"]
        self.tags: list[str] = manifest["RepoTags"]

    def files(self) -> Iterator[tuple[str, bytes]]:
        """The regular files of every layer, including those that a later layer deletes."""
        with tarfile.open(self.path) as archive:
            for name in self.layers:
                with tarfile.open(fileobj=member(archive, name)) as layer:
                    files = (entry for entry in layer if entry.isfile() or entry.islnk())
                    yield from ((entry.name, member(layer, entry).read()) for entry in files)


class Container:
    """Shares this machine's network, and runs as the image's user."""

    def __init__(self, image: Image, storage: Path, volumes: Sequence[str] = ()) -> None:
        self.config = image.config
        self.buildah = ["buildah", f"--root={storage}/root", f"--runroot={storage}/run", "--storage-driver=vfs"]
        flags = [f"--volume={volume}" for volume in volumes]
        self.name = output([*self.buildah, "from", "--quiet", *flags, f"docker-archive:{image.path}"]).strip()

    def command(self, *arguments: str) -> list[str]:
        """The command line that does what `docker run IMAGE ARGUMENTS` does. buildah ignores the entry point."""
        program = [*self.config["Entrypoint"], *(arguments or self.config["Cmd"])]
        return [*self.buildah, "run", "--isolation=chroot", self.name, "--", *program]

    def run(self, *arguments: str) -> str:
        return output(self.command(*arguments))


def output(command: Sequence[str | Path], directory: Path | None = None) -> str:
    return subprocess.check_output(command, cwd=directory, stdin=subprocess.DEVNULL, text=True)
