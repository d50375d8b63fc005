"""Tells Schemathesis what OpenAPI cannot express."""

import io
import json
import re
import time
from typing import Any

import requests
import schemathesis
import urllib3
from schemathesis.core.failures import Failure
from schemathesis.openapi.checks import RejectedPositiveData

ACCOUNT_BYTES_MAX = 64
NAME_BYTES_MAX = 256
NOT_IN_A_NAME = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
NDJSON = "application/x-ndjson"


def keep_first_line(response: requests.Response, **_: object) -> None:
    if response.headers.get("content-type") == NDJSON:
        with response.raw as stream:
            line = io.BytesIO(stream.readline())
        response.raw = urllib3.HTTPResponse(line, stream.headers, stream.status, stream.version, preload_content=False)


@schemathesis.deserializer(NDJSON)
def parse_line(context: schemathesis.DeserializationContext, response: schemathesis.Response) -> object:
    return json.loads(response.content)


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, Any]) -> None:
    """A stream would otherwise take 30 s."""
    kwargs["hooks"] = {"response": keep_first_line}


@schemathesis.hook
def filter_failure(
    context: schemathesis.HookContext, failure: Failure, case: schemathesis.Case, response: schemathesis.Response
) -> bool:
    """The schema admits an account id with too many bytes, any name, an invented cursor and a time in the future."""
    if not isinstance(failure, RejectedPositiveData):
        return True
    body = case.body if isinstance(case.body, dict) else {}
    name = body.get("name", "")
    excuses = {
        "invalid name": len(name.encode()) > NAME_BYTES_MAX or bool(NOT_IN_A_NAME.search(name)),
        "invalid account": len(body.get("account", "").encode()) > ACCOUNT_BYTES_MAX,
        "cursor is damaged": bool(body.get("cursor")),
        "invalid since_ms": (body.get("since_ms") or 0) > time.time() * 1000,
    }
    return not any(applies and message in response.text for message, applies in excuses.items())
