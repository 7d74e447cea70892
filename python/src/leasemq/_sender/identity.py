"""Keeps a Sender with its cluster when one of its addresses leads to a foreign broker.

A broker states the identity of its cluster in HELLO. One that states none matches any. A node without a leader
accepts connections and stays silent, so an address that does so may belong to the Sender's cluster.

A promoted standby has the identity of its source, but a higher site number. A Sender never returns to a lower one.

client/internal/locator has the same rules, and its scenarios check both.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from .endpoints import Endpoint, Resolver, count_nodes

_ELECTION_SECONDS = 3.0  # how long a new Sender waits for silent addresses that could change its choice
_LEAVE_AFTER_SECONDS = 5.0  # how long a cluster must seem replaced before the Sender leaves it
_LEAVE_FOR_MINORITY_SECONDS = 600.0  # if few addresses are foreign, the cluster is more likely to be stopped
_RETURN_WITHIN_SECONDS = 600.0  # a cluster that was left without that long wait, and starts later, is probably retired
_MIN_RECHECK_SECONDS, _MAX_RECHECK_SECONDS = 2.0, 30.0  # between two checks of a doubtful choice

_TOO_FEW = "too few addresses answer to confirm that %s belongs to the intended cluster"
_LONG_WAIT = (
    f"; the client waits {_LEAVE_FOR_MINORITY_SECONDS / 60:.0f} minutes for its own cluster; to move at once, restart"
    " the program with only the addresses of the other cluster"
)
_log = logging.getLogger("leasemq")


@dataclass
class Search:
    """What the endpoints did in one round of attempts to connect."""

    endpoints: list[Endpoint]
    identities: dict[Endpoint, str] = field(default_factory=dict)  # of those that have answered
    errors: dict[Endpoint, Exception] = field(default_factory=dict)
    unidentified: list[Endpoint] = field(default_factory=list)  # they have accepted the connection, and then failed

    def most_stated(self) -> Endpoint:
        """Returns the first endpoint with the most frequent identity."""
        return max((endpoint for endpoint in self.endpoints if endpoint in self.identities), key=self.count_votes)

    def count_votes(self, endpoint: Endpoint) -> int:
        """Returns how many nodes have stated the identity of an endpoint."""
        return count_nodes(e for e, identity in self.identities.items() if identity == self.identities[endpoint])

    def is_majority(self, endpoint: Endpoint) -> bool:
        return 2 * self.count_votes(endpoint) > count_nodes(self.endpoints)

    def is_minority(self, endpoint: Endpoint) -> bool:
        return 2 * self.count_votes(endpoint) < count_nodes(self.endpoints)

    def count_silent(self) -> int:
        return count_nodes(e for e in self.unidentified if isinstance(self.errors[e], TimeoutError))

    def has_one_name(self) -> bool:
        return len({endpoint.listed() for endpoint in self.endpoints}) == 1


class Home:
    """What all connections of a Sender know of their cluster. It has no lock, because a forked child inherits it."""

    def __init__(self, shard: str = "", shards: Sequence[str] = ()) -> None:
        self.shard = shard  # the name that a broker must have, if it has one
        self.shards = sorted(shards)  # the list that it should have stored
        self.stored_shards = self.shards  # the list that it had at the latest connection
        self.identity = ""  # empty until a broker has stated one
        self._provisional = True  # until half of the addresses have stated the identity, a majority can overrule it
        self._left = ""  # the identity that the Sender has had to leave, and to which it returns if it can
        self._return_until = math.inf  # when the Sender forgets that identity
        self._adopted_at = 0.0
        self.resolver = Resolver()
        self.single_broker: Endpoint | None = None  # where the latest connection went, unless that was a cluster
        self._waiting_since: float | None = None  # for silent addresses, or for a cluster that seems replaced
        self._reported: dict[Endpoint, str | int] = {}  # the foreign identity or former site that was last logged
        self._sites: dict[str, int] = {}  # the highest site number that the Sender has used, by identity

    def check_site(self, endpoint: Endpoint, identity: str, site: int) -> None:
        """Raises ConnectionError for a broker that its standby has replaced, and logs it once."""
        if 0 < site < self._sites.get(identity, 0):
            if self._reported.get(endpoint) != site:
                self._reported[endpoint] = site
                _log.warning("ignoring a broker that a promoted standby has replaced at %s", endpoint)
            raise ConnectionError(
                "a promoted standby has replaced this broker; "
                'if its address is right, see "Return to the old data" in docs/standby.md'
            )

    def join_site(self, identity: str, site: int) -> None:
        self._sites[identity] = max(site, self._sites.get(identity, 0))

    def next_recheck(self) -> float | None:
        """Returns the monotonic time at which a new connection must be replaced, because its cluster may be wrong."""
        if not self.identity or not (self._provisional or self._left):
            return None
        now = time.monotonic()
        return now + min(max(now - self._adopted_at, _MIN_RECHECK_SECONDS), _MAX_RECHECK_SECONDS)

    def is_decided(self, search: Search) -> bool:
        """Reports whether the remaining endpoints cannot change the choice. At least one must have answered."""
        self._expire_return()
        if self._left:
            return self._left in search.identities.values()  # one answer of that cluster overrules any majority
        if self._provisional:
            return "" in search.identities.values() or search.is_majority(search.most_stated())
        return bool(self._match(search))

    def choose(self, search: Search, timeout: float) -> Endpoint | None:
        """Returns the endpoint to use, or None if none has answered. Raises ConnectionError if it is too early."""
        if not search.identities:
            self._waiting_since = None
            return None
        self._expire_return()
        chosen = search.most_stated()
        if self._left and self._left in search.identities.values():
            chosen = next(e for e, identity in search.identities.items() if identity == self._left)
        elif not (self._provisional and search.is_majority(chosen)):
            if match := self._match(search):
                chosen = match
            elif not self.identity:
                self._await_election(search, chosen, timeout)
            elif not self._is_replaced(search):
                self._report_all(search)
                advice = _LONG_WAIT if self._waiting_since is not None and self._waits_long(search) else ""
                raise ConnectionError(f"the cluster does not answer, and {chosen} belongs to another cluster{advice}")
        self._join(search, chosen)
        self._report_all(search)
        return chosen

    def report(self, endpoint: Endpoint, identity: str) -> None:
        """Logs an endpoint once if its identity is foreign."""
        if not self.identity or identity in ("", self.identity):
            self._reported.pop(endpoint, None)
        elif self._reported.get(endpoint) != identity:
            self._reported[endpoint] = identity
            _log.warning("ignoring a broker of another cluster at %s: %s, not %s", endpoint, identity, self.identity)

    def _report_all(self, search: Search) -> None:
        for endpoint, identity in search.identities.items():
            self.report(endpoint, identity)

    def _match(self, search: Search) -> Endpoint | None:
        return next((e for e, identity in search.identities.items() if identity in ("", self.identity)), None)

    def _await_election(self, search: Search, chosen: Endpoint, timeout: float) -> None:
        may_be_electing = search.is_minority(chosen) and search.count_votes(chosen) <= search.count_silent()
        if may_be_electing and not self._has_waited(min(_ELECTION_SECONDS, timeout / 2)):
            raise ConnectionError(_TOO_FEW % str(chosen))

    def _join(self, search: Search, chosen: Endpoint) -> None:
        self._waiting_since = None
        if not (identity := search.identities[chosen]):
            return
        previous, self.identity = self.identity, identity
        if identity == previous:
            self._provisional &= search.is_minority(chosen)
            return
        returns = identity == self._left
        if returns or not self._provisional:
            self._left = "" if returns else previous
            self._return_until = math.inf if self._waits_long(search) else time.monotonic() + _RETURN_WITHIN_SECONDS
        self._provisional, self._adopted_at = not returns and search.is_minority(chosen), time.monotonic()
        if previous:
            _log.warning("moving to another cluster at %s: %s instead of %s", chosen, identity, previous)
        if self._provisional:
            _log.warning(_TOO_FEW, chosen)

    def _expire_return(self) -> None:
        """Makes a move final once the time for a return has passed."""
        if self._left and time.monotonic() > self._return_until:
            _log.warning("the move from cluster %s to %s is final; restart to undo it", self._left, self.identity)
            self._left, self._provisional = "", False

    def _waits_long(self, search: Search) -> bool:
        """Reports whether the cluster is more likely to be stopped than replaced."""
        return bool(self.resolver.failed) or (not self.single_broker and search.is_minority(search.most_stated()))

    def _is_replaced(self, search: Search) -> bool:
        single, nodes = self.single_broker, count_nodes(search.endpoints)
        if nodes > 1 and search.unidentified:
            self._waiting_since = None
            return False
        if self._waits_long(search):
            return self._has_waited(_LEAVE_FOR_MINORITY_SECONDS)
        if single and (single in search.identities or (nodes == 1 and single not in search.endpoints)):
            return True
        return self._has_waited(_LEAVE_AFTER_SECONDS)

    def _has_waited(self, seconds: float) -> bool:
        now = time.monotonic()
        if (since := self._waiting_since) is None:
            since = self._waiting_since = now
        return now - since >= seconds
