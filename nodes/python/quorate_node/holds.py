"""Holds calls back for a moment, so that they are not applied and refused later."""

from __future__ import annotations

import time
from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from threading import Condition

from .metadata import Claim, Epoch
from .refusal import unavailable

# A move of a primary takes milliseconds.
LONGEST = 2.0
# How long a hold waits for the calls in progress.
CALLS_WITHIN = 0.05
# The longest time without writes that is reported, and so how long the end of a write is remembered.
IDLE_MAX = 1.0


class Scope(Enum):
    """Which calls a hold is for. Holds of different scopes are independent of each other."""

    ALL = auto()
    WRITES = auto()
    NEW_WRITES = auto()
    """A drain: writes that have passed the fence run to their end."""


class Holds:
    """The repositories whose calls are held back, and the number of calls in progress.

    Held calls are refused instead of waiting: waiting ones could use up the threads of the server.
    """

    def __init__(self) -> None:
        self._changed = Condition()
        self._calls: Counter[int] = Counter()
        self._writes: Counter[int] = Counter()
        self._write_ended: OrderedDict[int, float] = OrderedDict()
        self._held: dict[tuple[int, Scope], tuple[Epoch, float]] = {}

    @contextmanager
    def in_progress(self, claim: Claim, is_write: bool) -> Iterator[None]:
        """Refuse a call if it is held back. Else count it until it ends."""
        with self._changed:
            self._check(claim, *(Scope if is_write else [Scope.ALL]))
            self._calls[claim.repository] += 1
            if is_write:
                self._writes[claim.repository] += 1
        try:
            yield
        finally:
            with self._changed:
                if is_write:
                    self._end_write(claim.repository)
                self._calls[claim.repository] -= 1
                if not self._calls[claim.repository]:
                    del self._calls[claim.repository]
                    self._changed.notify_all()

    def _end_write(self, repository: int) -> None:
        self._writes[repository] -= 1
        if not self._writes[repository]:
            del self._writes[repository]
        now = self._write_ended[repository] = time.monotonic()
        self._write_ended.move_to_end(repository)
        while next(iter(self._write_ended.values())) < now - IDLE_MAX:
            self._write_ended.popitem(last=False)

    def check_running_write(self, claim: Claim) -> None:
        """Refuse a write that has passed the fence, but was held back while it waited."""
        self._check(claim, Scope.ALL, Scope.WRITES)

    def _check(self, claim: Claim, *scopes: Scope) -> None:
        if any(self.is_held(claim, scope) for scope in scopes):
            raise unavailable("HELD", f"calls to repository {claim.repository} are held back for a moment")

    def is_held(self, claim: Claim, scope: Scope) -> bool:
        """Whether there is a hold of this scope under the claim's epoch."""
        epoch, until = self._held.get((claim.repository, scope), (None, 0.0))
        return epoch == claim.epoch and time.monotonic() < until

    def hold(self, claim: Claim, scope: Scope, duration: float) -> None:
        """Hold calls under the claim's epoch back, and wait for those in progress. A duration of 0 ends the hold."""
        with self._changed:
            for key in [key for key, (_, until) in self._held.items() if until <= time.monotonic()]:
                del self._held[key]
            if duration <= 0:
                self._held.pop((claim.repository, scope), None)
                if scope is Scope.ALL:
                    self._held.pop((claim.repository, Scope.NEW_WRITES), None)
                return
            self._held[claim.repository, scope] = (claim.epoch, time.monotonic() + min(duration, LONGEST))
            self._changed.wait_for(lambda: claim.repository not in self._calls, CALLS_WITHIN)

    def writes_idle(self, repository: int) -> float:
        """The seconds since the last write of a repository ended; 0 while one runs."""
        with self._changed:
            if repository in self._writes:
                return 0
            return min(time.monotonic() - self._write_ended.get(repository, float("-inf")), IDLE_MAX)
