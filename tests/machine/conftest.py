import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from environment import Environment


@pytest.fixture(scope="module")
def environment() -> Iterator[Environment]:
    assert os.geteuid() == 0, "booting a machine needs root"
    with ExitStack() as cleanup:
        yield Environment(Path(os.environ["KINDRED_PROGRAMS"]), cleanup)


@pytest.fixture(autouse=True)
def journals(environment: Environment, request: pytest.FixtureRequest) -> Iterator[None]:
    """Prints the services' logs after a failure."""
    failures = request.session.testsfailed
    yield
    for machine in environment.machines.values():
        if machine.nspawn and request.session.testsfailed > failures:
            print(machine.run("journalctl --unit 'kindred*' --unit caddy --lines 60"))
