"""Appending to `regions` adds a region to a running cluster. Every other change of the regions is refused."""

import base64
import copy
import hashlib
import json

import pytest
from manifests import (
    RESTORE,
    TLS_SOURCES,
    CommandError,
    Object,
    configurations,
    hooks,
    installed,
    named,
    pod_spec,
    render,
    secret_data,
    upgrade,
)

MAIN: Object = {"name": "main", "prefix": "kindred"}
US: Object = {"name": "us"}
AP: Object = {"name": "ap"}
TWO: Object = {"regions": [MAIN, US]}
THREE: Object = {"regions": [MAIN, US, AP]}


@pytest.fixture(scope="module")
def one() -> list[Object]:
    return installed(render())


@pytest.fixture(scope="module")
def two(one: list[Object]) -> list[Object]:
    return installed(upgrade(one, TWO))


def additions(objects: list[Object]) -> list[str]:
    """The regions that Helm's hooks add, in order."""
    jobs = [job for job in objects if hooks(job) == ["post-upgrade"]]
    jobs.sort(key=lambda job: int(job["metadata"]["annotations"]["helm.sh/hook-weight"]))
    return [job["spec"]["template"]["spec"]["containers"][0]["args"][3] for job in jobs]


def keys_secret(objects: list[Object]) -> str:
    [nodes] = named(objects, "StatefulSet")
    return next(it["secret"]["secretName"] for it in pod_spec(objects, nodes)["volumes"] if it["name"] == "keys")


def key_file(objects: list[Object]) -> bytes:
    return secret_data(named(objects, "Secret")[keys_secret(objects)])["keys"]


def with_key_file(live: list[Object], file: bytes) -> list[Object]:
    live = copy.deepcopy(live)
    named(live, "Secret")["kindred-keys"]["data"]["keys"] = base64.b64encode(file).decode()
    return live


@pytest.mark.parametrize("source", ["helm", "certManager", "csiDriverSpiffe"])
def test_a_single_release_keeps_its_names_and_secrets(source: str) -> None:
    values = {"tls": TLS_SOURCES[source]}
    before = installed(render(values, release="chat"), "chat")
    values["regions"] = [{"name": "main", "prefix": "chat-kindred"}, US]
    first = render(values, release="chat", live=before, flags=["--is-upgrade"])
    assert additions(first) == ["us"]
    after = installed(first, "chat")
    changed = {item["kind"] for item in before if item not in after}
    assert not changed & {"Secret", "Certificate", "Service", "ServiceAccount"}
    assert list(named(after, "StatefulSet")) == ["chat-kindred"]
    assert '["chat-kindred","kindred-us"]' in str(named(after, "ValidatingAdmissionPolicy"))

    second = render({**values, "region": "us"}, release="us", live=after)
    assert not additions(second)
    assert key_file(second) == key_file(first)
    old, new, joining = configurations(before + first + second)
    assert (new["cluster"], new["tls"]) == (joining["cluster"], joining["tls"])
    assert old["cluster"]["peers"].items() < new["cluster"]["peers"].items()
    assert all(set(names) <= set(new["tls"]["roles"][role]) for role, names in old["tls"]["roles"].items())


def test_several_releases_are_upgraded_in_any_order_before_the_new_one_is_installed() -> None:
    releases: dict[str, list[Object]] = {}

    def apply(region: str, *regions: str) -> list[str]:
        values = {"region": region, "regions": [{"name": name} for name in regions]}
        live = [item for objects in releases.values() for item in objects]
        objects = render(values, release=region, live=live, flags=["--is-upgrade"] * (region in releases))
        releases[region] = installed(objects, region)
        return additions(objects)

    assert apply("eu", "eu", "us") == apply("us", "eu", "us") == []
    assert apply("us", "eu", "us", "ap") == ["ap"]
    with pytest.raises(CommandError, match="kindred-eu do not know the region ap: first upgrade"):
        apply("ap", "eu", "us", "ap")
    assert apply("eu", "eu", "us", "ap") == ["ap"]
    assert apply("ap", "eu", "us", "ap") == []
    assert len({key_file(objects) for objects in releases.values()}) == 1


def test_an_addition_is_repeated_until_it_has_succeeded(one: list[Object]) -> None:
    objects = upgrade(one, THREE)
    live = installed(objects)
    assert additions(objects) == additions(upgrade(live, THREE)) == ["us", "ap"]
    first, second = (named(objects, "Job")[f"kindred-add-region-{index}"] for index in (1, 2))
    first["status"] = {"succeeded": 1}
    second["status"] = {"failed": 5}
    assert additions(upgrade([*live, first, second], THREE)) == ["ap"]
    second["status"] = {"succeeded": 1}
    finished = upgrade([*live, first, second], THREE)
    assert additions(finished) == additions(upgrade(installed(finished), THREE)) == []
    assert named(finished, "StatefulSet")["kindred"]["spec"] == named(live, "StatefulSet")["kindred"]["spec"]


def test_the_derivation_of_a_key_never_changes(one: list[Object], two: list[Object]) -> None:
    """Another key could not decrypt the data of a region that was added with this one."""
    key = hashlib.sha256(hashlib.sha256(key_file(one) + b"us").hexdigest().encode()).hexdigest()
    assert key_file(two) == key_file(one) + f"us {key}\n".encode()


def test_any_saved_key_file_restores_all_regions(one: list[Object], two: list[Object]) -> None:
    wanted = key_file(upgrade(two, THREE))
    for saved in (key_file(one), key_file(one).strip(), key_file(two)):
        live = with_key_file([named(one, "Secret")["kindred-keys"]], saved)
        assert key_file(render({**RESTORE, **THREE, "keys": {}}, live=live)) == wanted


def test_a_supplied_key_file_is_not_extended(one: list[Object]) -> None:
    objects = upgrade(one, {**TWO, "keys": {"existingSecret": "kindred-keys"}})
    assert additions(objects) == ["us"]
    assert "extended-keys" not in json.dumps(objects)
    from_the_program = key_file(one).replace(b"\n", b"\n# Secret.\n", 1)
    assert keys_secret(upgrade(with_key_file(one, from_the_program), TWO)) == "kindred-keys"


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({}, "append to regions"),
        ({"regions": [US, MAIN]}, "append to regions"),
        ({"regions": [MAIN, AP, US]}, "append to regions"),
        ({"regions": [MAIN, {"name": "us-east"}]}, "append to regions"),
        ({**THREE, "shardsPerRegion": 11}, "cannot change"),
        ({**TWO, "region": "us"}, "would replace the nodes kindred"),
        ({"regions": [MAIN, {**US, "prefix": "kindred"}]}, "same prefix"),
    ],
)
def test_other_changes_are_refused(two: list[Object], values: Object, cause: str) -> None:
    with pytest.raises(CommandError, match=cause):
        upgrade(two, values)


@pytest.mark.parametrize("release", ["kindred", "kindred-main"])
def test_a_forgotten_prefix_is_named(release: str) -> None:
    live = installed(render(release=release), release)
    with pytest.raises(CommandError, match=f"`prefix: {release}`"):
        render({"regions": [{"name": "main"}, US]}, release=release, live=live, flags=["--is-upgrade"])
