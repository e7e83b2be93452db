"""The comparison with RSigma measures what it says, as far as that shows without Rust."""

import json
from collections import Counter
from pathlib import Path

import pytest

import activebroker as ab
from benchmarks.matching import rsigma, sigma_rules
from benchmarks.matching.windows.events import SYSMON, events, write_events
from benchmarks.matching.windows.rules import write_rules


def test_without_repeats_only_enumerations_recur() -> None:
    counts = Counter(item for event in events(500, repeats=False) for item in event.items())
    recurring = {name for (name, value), n in counts.items() if n > 1 and isinstance(value, str)}
    enumerations = """Provider_Name Channel Keywords UserID RuleName IntegrityLevel Protocol
        Initiated SourceIsIpv6 DestinationIsIpv6 Signed SignatureStatus GrantedAccess EventType
        QueryStatus IsExecutable LogonProcessName AuthenticationPackageName ObjectType AccessList
        AccessMask Direction"""
    assert recurring <= set(enumerations.split())


def test_an_event_is_routed_to_all_its_categories() -> None:
    found = [each[2:] for each in rsigma.routes([(SYSMON, 13), ("SECURITY", 1), ("Other", 1)])]
    assert found == [("sysmon", ["registry_event", "registry_set"]), ("security", []), ("", [])]


def test_a_difference_on_either_side_is_told() -> None:
    ours, theirs = Counter({("a", "x"): 3}), Counter({("a", "x"): 1, ("b", "y"): 3})
    assert list(sigma_rules.differences(ours, theirs)) == [
        "Only activebroker matches a on 2 events, such as x",
        "Only RSigma matches b on 3 events, such as y",
    ]


@pytest.mark.slow
def test_the_timed_path_finds_what_the_rules_do(tmp_path: Path) -> None:
    rules = ab.load_sigma(write_rules(tmp_path / "rules", 100), cache=False, strict=True)
    lines = list(sigma_rules.lines_of(write_events(tmp_path / "events.jsonl", 300)))
    found: sigma_rules.Matches = Counter()
    parts = [b"".join(lines[:100]), b"".join(lines[100:])]
    list(sigma_rules.ours(rules, "windows", parts, tmp_path / "growing.jsonl", found))
    assert found
    assert found == Counter(
        (rule.metadata["id"], json.dumps(event))
        for event in map(json.loads, lines)
        for rule in rules.values()
        if rule(event)
    )
