"""The token that the router, supervisors and nodes share. Calls carry a signature made with it, never the token."""

from __future__ import annotations

import hmac
import re
import time
from collections.abc import Sequence

import grpc

from .refusal import Refusal

TOKEN_KEY = "quorate-token"
SIGNED = re.compile(r"v2\.([0-9a-fA-F]{64})\.([0-9]{1,19})")
# Maximum difference between the time of a signature and this node's clock, in seconds.
VALID_WITHIN = 300


class Token:
    """Signs calls to other nodes, and checks the signatures of calls to this one."""

    def __init__(self, secret: str) -> None:
        if not secret:
            raise ValueError("token is empty, but must be a secret or None")
        self._key = secret.encode(errors="surrogateescape")

    def sign(self) -> str:
        """A value for `quorate-token`."""
        now = str(int(time.time()))
        return f"v2.{self._signature(now)}.{now}"

    def check(self, values: Sequence[str]) -> None:
        """Refuse a call with these values of `quorate-token`, unless it has exactly one, and that is valid."""
        if not values:
            raise _invalid(f"the call carries no `{TOKEN_KEY}`, and this node requires one")
        signed = SIGNED.fullmatch(values[0]) if len(values) == 1 else None
        if not signed or not hmac.compare_digest(signed[1].lower(), self._signature(signed[2])):
            raise _invalid(f"`{TOKEN_KEY}` of the call was not signed with this node's token")
        if abs(time.time() - int(signed[2])) > VALID_WITHIN:
            text = f"the time in `{TOKEN_KEY}` differs from this node's clock by more than {VALID_WITHIN} s"
            raise _invalid(text, cause="clock_skew")

    def _signature(self, digits: str) -> str:
        return hmac.digest(self._key, digits.encode(), "sha256").hex()


def _invalid(text: str, **details: object) -> Refusal:
    return Refusal(grpc.StatusCode.UNAUTHENTICATED, "INVALID_TOKEN", text, **details)
