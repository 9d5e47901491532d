#!/usr/bin/env python3
"""Controls for the rules: each one accepts a good record, and objects to the same record with one thing wrong."""

import unittest

import known
from cells import Cell, every_cell, sample
from faults import FAULTS
from features import FEATURES, Limit
from record import DURATION, STATUS_TIMES, Arrival, Call, Problem, Record
from rules import judge

MAIN_IS_DOWN = Problem("down", "main is down", "main", frozenset({"main"}))


def cell(name):
    return next(each for each in every_cell() if each.matches(name))


def add(record, group, method, sent, **fields):
    call = Call(len(record.calls), group, method, sent, **{"ended": sent + 0.02, "status": 200, **fields})
    record.calls.append(call)
    return call


def visits(fail_every=0, problems=(), **failure):
    """Five page views a second, of which every so many fail."""
    record = Record(statuses=[list(problems) for _ in STATUS_TIMES])
    for number in range(1, 5 * DURATION + 1):
        has_failed = fail_every and number % fail_every == 0
        add(record, "pages", "GET", number / 5, **({"status": 503, **failure} if has_failed else {}))
    return record


def failing(every, **failure):
    return visits(every, [MAIN_IS_DOWN], **failure)


def broken(name, record, others=None):
    records = {cell(name): record} | {cell(other): each for other, each in (others or {}).items()}
    return [finding.rule for finding in judge(cell(name), records)]


class NotWorse(unittest.TestCase):
    def test_a_pair_must_match_the_better_of_its_features(self):
        alone = {"cache/flaky": visits(), "zones/flaky": failing(2)}
        self.assertEqual(broken("cache+zones/flaky", visits(), alone), [])
        self.assertEqual(broken("cache+zones/flaky", failing(2), alone), ["worse:zones"])

    def test_a_small_difference_is_chance(self):
        self.assertEqual(broken("zones/flaky", failing(4), {"plain/flaky": failing(5)}), [])

    def test_a_default_is_compared_with_turning_it_off(self):
        self.assertEqual(broken("fallback/sick", failing(2), {"fallback+no-panic/sick": visits()}), ["worse:panic"])
        self.assertEqual(broken("fallback+no-panic/sick", failing(2), {"fallback/sick": visits()}), [])

    def test_a_limit_may_refuse_only_while_the_servers_are_busy(self):
        plain = {"plain/frozen": visits()}
        self.assertEqual(broken("limit/frozen", failing(2, reason="queue_timeout", busy=Limit.SLOTS), plain), [])
        self.assertEqual(broken("limit/frozen", failing(2, reason="queue_timeout", busy=0), plain), ["worse:limit"])

    def test_a_canary_may_keep_writes_from_a_fallback_but_not_reads(self):
        alone = {"fallback/hanging": visits()}
        self.assertEqual(broken("fallback+canary/hanging", failing(2), alone), ["worse:canary"])
        refused, served = visits(), visits()
        for second in range(DURATION):
            add(refused, "saves", "POST", second, status=503)
            add(served, "saves", "POST", second)
        self.assertNotIn("worse:canary", broken("fallback+canary/hanging", refused, {"fallback/hanging": served}))
        self.assertIn("worse:canary", broken("backup+canary/hanging", refused, {"backup/hanging": served}))

    def test_a_proxy_that_fails_everywhere_does_not_pass(self):
        self.assertEqual(broken("plain/none", visits()), [])
        self.assertEqual(broken("plain/none", failing(1)), ["worse:proxy"])


class WritesAreSafe(unittest.TestCase):
    def written(self, method, clusters, **fields):
        record = visits()
        call = add(record, "saves", method, 1, **fields)
        record.arrivals += [Arrival(call.id, cluster, cluster, is_executed=True) for cluster in clusters]
        return record

    def test_only_an_idempotent_write_may_run_twice(self):
        self.assertEqual(broken("plain/killed", self.written("PUT", ["main", "second"])), [])
        self.assertEqual(broken("plain/killed", self.written("POST", ["main", "mirror"])), [])
        self.assertEqual(broken("plain/killed", self.written("POST", ["main", "second"])), ["writes:twice"])

    def test_a_write_that_ran_is_not_reported_as_unexecuted(self):
        self.assertEqual(broken("plain/killed", self.written("POST", ["main"], status=502, outcome="unknown")), [])
        self.assertEqual(broken("plain/killed", self.written("POST", ["main"], status=503, outcome="not-executed")), ["writes:outcome"])

    def test_the_next_read_finds_the_write(self):
        record = self.written("PUT", ["main"])
        read = add(record, "saves", "GET", 1.1, looks_for=record.calls[-1].id, has_found=True)
        self.assertEqual(broken("plain/none", record), [])
        read.has_found = False
        self.assertEqual(broken("plain/none", record), ["writes:missed"])


class OrdersHold(unittest.TestCase):
    def reaching(self, server, sent=1, group="saves", concurrent=1, **fields):
        record = visits()
        call = add(record, group, "POST", sent, **fields)
        record.arrivals.append(Arrival(call.id, server, "main", concurrent=concurrent))
        return record

    def test_a_stranger_reaches_no_server(self):
        self.assertEqual(broken("access/none", self.reaching("main0")), [])
        self.assertEqual(broken("access/none", self.reaching("main0", group="strangers", status=403)), ["orders:access"])

    def test_a_concurrency_limit_is_exact(self):
        self.assertEqual(broken("limit/none", self.reaching("main0", concurrent=Limit.SLOTS)), [])
        self.assertEqual(broken("limit/none", self.reaching("main0", concurrent=Limit.SLOTS + 1)), ["orders:limit"])

    def test_a_rate_limit_admits_only_its_rate(self):
        for per_second, expected in ((2, []), (4, ["orders:rate-limit"])):
            record = visits()
            for number in range(per_second * DURATION):
                add(record, "greedy", "GET", number / per_second)
            self.assertEqual(broken("rate-limit/none", record), expected)

    def test_no_client_gets_the_response_of_a_mirror(self):
        record = self.reaching("mirror")
        self.assertEqual(broken("mirror/none", record), [])
        record.calls[-1].server = "mirror"
        self.assertEqual(broken("mirror/none", record), ["orders:mirror"])

    def test_a_drained_endpoint_keeps_only_sticky_sessions(self):
        self.assertEqual(broken("plain/drain", self.reaching("main1")), [])
        self.assertEqual(broken("sticky/drain", self.reaching("main0", has_cookies=True)), [])
        self.assertEqual(broken("sticky/drain", self.reaching("main0")), ["orders:drain"])

    def test_a_forced_breaker_stops_every_later_request(self):
        self.assertEqual(broken("fallback/breaker", self.reaching("second", sent=-1)), [])
        self.assertEqual(broken("fallback/breaker", self.reaching("second")), ["orders:breaker"])


class StatusIsTruthful(unittest.TestCase):
    def test_it_is_red_when_clients_fail_or_hang(self):
        self.assertEqual(broken("plain/down", failing(2)), [])
        self.assertEqual(broken("plain/down", visits(2)), ["status:green"])
        self.assertEqual(broken("plain/hanging", visits(2, status=None)), ["status:green"])

    def test_it_is_green_when_none_do(self):
        self.assertEqual(broken("plain/killed", visits()), [])
        self.assertEqual(broken("plain/killed", visits(problems=[MAIN_IS_DOWN])), ["status:red"])

    def test_it_names_the_cluster_at_fault_and_no_other(self):
        idle = Problem("down", "blue is down", "blue", frozenset({"blue"}))
        vague = Problem("requests_fail", "requests fail", None)
        self.assertEqual(broken("blue-green/sick", visits(2, [MAIN_IS_DOWN, idle])), ["status:blame"])
        self.assertEqual(broken("blue-green/sick", visits(2, [vague])), ["status:unnamed"])


class Selection(unittest.TestCase):
    def test_the_sample_has_every_feature_and_fault(self):
        self.assertEqual({name for each in sample(0) for name in each.feature_names}, set(FEATURES))
        self.assertEqual({each.fault_name for each in sample(0)}, set(FAULTS))

    def test_patterns_select_cells(self):
        pair = Cell(("zones", "cache"), "frozen")
        for pattern in ("cache+zones/frozen", "zones+*/down,frozen", "*/*"):
            self.assertTrue(pair.matches(pattern), pattern)
        for pattern in ("cache/frozen", "plain/frozen", "hedge+*/frozen", "cache+zones/down"):
            self.assertFalse(pair.matches(pattern), pattern)

    def test_every_pattern_of_a_known_fault_matches_a_cell(self):
        cells = every_cell()
        for entry in known.load():
            for pattern in entry.cells:
                self.assertTrue(any(each.matches(pattern) for each in cells), pattern)


if __name__ == "__main__":
    unittest.main()
