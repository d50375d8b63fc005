"""Verification of deliveries in the Standard Webhooks format."""

import base64
import re
import time

from standardwebhooks import Webhook, WebhookVerificationError

from .errors import ConfigurationError, WebhookError
from .events import Event, parse_event
from .fields import parse_object
from .headers import Headers
from .settings import read_setting

SECRET_BYTES_MIN = 24
# The library's limit for the age of a delivery.
_TOLERANCE_S = 300


def verify_webhook(body: bytes, headers: Headers, secret: str | None = None) -> Event:
    """Verifies a delivery's signature and time, and returns its event. With ASGI, use `WebhookApp`.

    It does not recognize a repeated delivery. Compare `Event.id` for that.

    ```python
    from kindred_server import WebhookError, verify_webhook

    def receive(body: bytes, headers: dict[str, str]) -> int:
        try:
            event = verify_webhook(body, headers)
        except WebhookError:
            return 400
        print(event.id, event.type)
        return 200
    ```

    Args:
        body: The request's raw bytes. JSON that was parsed and written again no longer matches the signature.
        headers: A dictionary with names in any case, or `request.headers` of Flask or Django.
        secret: The endpoint's secret, or the text of its secret file, which has several secrets during a rotation. It
            defaults to `KINDRED_WEBHOOK_SECRET`.

    Raises:
        WebhookError: The signature is wrong, the time is over 5 minutes from this clock, or the body is not an event.
        ConfigurationError: The secret is missing or malformed.
    """
    return WebhookVerifier(secret).verify(body, headers)


class WebhookVerifier:
    """`secret` may be the text of the endpoint's secret file, which has comments, and several secrets in a rotation."""

    def __init__(self, secret: str | None) -> None:
        text = read_setting(secret, "the webhook secret", "KINDRED_WEBHOOK_SECRET")
        self._webhooks = [Webhook(_decode_secret(word)) for word in re.sub(r"(?<!\S)#.*", "", text).split() or [""]]

    def verify(self, body: bytes, headers: Headers) -> Event:
        for webhook in self._webhooks:
            try:
                webhook.verify(body, dict(headers.items()), json_parse=False)
                break
            except (WebhookVerificationError, UnicodeError) as error:
                if webhook is self._webhooks[-1]:
                    raise WebhookError(f"the webhook cannot be verified ({error}); {_advice(headers)}") from error
        try:
            return parse_event(parse_object(body))
        except ValueError as error:
            raise WebhookError(f"the webhook is signed, but is not an event of Kindred: {error}") from error


def _advice(headers: Headers) -> str:
    sent = next((value for name, value in headers.items() if name.lower() == "webhook-timestamp"), "")
    ahead_s = round(int(sent) - time.time()) if re.fullmatch("[0-9]{1,15}", sent) else 0
    if abs(ahead_s) < _TOLERANCE_S:
        return "check the secret, and pass the raw body"
    offset = f"{abs(ahead_s)} s {'ahead of' if ahead_s > 0 else 'behind'} this machine's clock"
    return f"its timestamp is {offset}, and the limit is {_TOLERANCE_S} s; check this clock and those of the nodes"


def _decode_secret(text: str) -> bytes:
    # The library would skip characters outside of base64, and so accept a damaged secret.
    encoded = text.removeprefix("whsec_").rstrip("=")
    try:
        key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except ValueError:
        key = b""
    # A stray word must not become a secret that can be guessed.
    if len(key) < SECRET_BYTES_MIN:
        raise ConfigurationError(
            f"a webhook secret is not whsec_ and the base64 of at least {SECRET_BYTES_MIN} bytes; copy it from the "
            "endpoint's secret file"
        )
    return key
