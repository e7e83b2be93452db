"""Features together, on real brokers that are killed while events flow, against plain Python."""

import random

import pytest
from jobs_for_tests import JOBS, MAPS
from trial_for_tests import Setup, run

from activebroker.simulation.features import F, draw_features, with_needs

pytestmark = pytest.mark.timeout(600)

UPGRADED = ("move", "upgrade", "kill", "restart", "upgrade", "move")
RECONFIGURED = ("reconfigure", "move", "upgrade", "kill", "reconfigure", "restart", "reconfigure")
CASES = {
    "shared_on_a_list": ("shared", {F.KEY_GROUPS}, UPGRADED),
    "aligned_on_a_list": ("aligned", {F.KEY_GROUPS}, UPGRADED),
    "keyed_join_on_a_list": ("keyed join", {F.KEY_GROUPS}, UPGRADED),
    "aligned_join_on_a_list": ("aligned join", {F.KEY_GROUPS}, UPGRADED),
    "interval_join_on_a_list": ("interval join", {F.KEY_GROUPS}, UPGRADED),
    "window_gains_at_one_broker": ("window", {F.SINK}, UPGRADED),
    "window_gains_on_a_list": ("window", {F.SINK, F.KEY_GROUPS}, UPGRADED),
    "reconfigure_several_parents": ("join", set(), RECONFIGURED),
    "reconfigure_behind_a_relay": ("plain", {F.RELAY}, RECONFIGURED),
    "keyed_rules": ("rules", set(), UPGRADED),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_a_job_is_right_through_moves_changes_a_kill_and_a_restart(case, request, tmp_path):
    job, features, steps = CASES[case]
    features = frozenset({F.DATA, F.REPLICATION, F.WORKERS, *features})
    run(Setup(job, features, steps, request.config.getoption("seed")), tmp_path)


FABRIC = {F.DATA, F.REPLICATION, F.ROUTING, F.WORKERS, F.MEMBERS}
PATHS = {F.SOURCE, F.RELAY, F.LOG, F.REPLAY, F.SINK, F.SPOOL}
FILTERS = {F.KEY_GROUPS, F.JOIN, F.EVENT_TIME, F.WINDOW, F.INTERVAL_JOIN, F.INTERLEAVING, F.RULES}
PLAYED = FABRIC | PATHS | FILTERS | {F.UPGRADE, F.RECONFIGURE}
OF_MAPS = {F.MAX_WAIT: 0.5, F.ASYNC: 0.35, F.TABLE: 0.5, F.AS_OF: 0.25, F.TABLE_KEYS: 0.5}
FORCED = 0.35  # rounds are few, so each feature has this chance on top of the simulator's


def draw_job(draw, features):
    """One of the filters that the features ask for."""
    joins, spreads = F.JOIN in features, F.KEY_GROUPS in features
    is_timed = F.EVENT_TIME in features
    asked = {
        "window": F.WINDOW in features,
        "interval join": F.INTERVAL_JOIN in features,
        "aligned join" if joins else "aligned": is_timed,
        "shared": F.INTERLEAVING in features,
        "keyed join": joins and not is_timed,
        "join": joins and not is_timed and not spreads,
        "rules": F.RULES in features and not spreads,
    }
    return draw.choice([job for job in asked if asked[job]] or ["keyed"])


def draw_setup(seed):
    """Every round has a move and two kills, one with a supplier, and a restart if it has data."""
    draw = random.Random(seed)
    forced = [feature for feature in sorted(PLAYED) if draw.random() < FORCED]
    features = draw_features(draw, forced, barred=set(F) - PLAYED)
    job = draw_job(draw, features)
    steps = ["move", "kill_with_supplier", "kill_any"]
    if (own := random.Random(f"maps {seed}")).random() < 0.4:
        job = own.choice(MAPS)
        features |= with_needs(each for each, chance in OF_MAPS.items() if own.random() < chance)
        features -= {F.RECONFIGURE, *MAPS}
        steps += ["move_table", "kill_keeper"] * (F.TABLE in features)
    steps += ["restart"] * (F.DATA in features) + ["upgrade"] * (F.UPGRADE in features)
    steps += ["reconfigure"] * (F.RECONFIGURE in features and JOBS[job].has_parameters)
    draw.shuffle(steps)
    return Setup(job, features, tuple(steps), seed)


def pytest_generate_tests(metafunc):
    if "round_seed" in metafunc.fixturenames:
        first, rounds = map(metafunc.config.getoption, ("seed", "rounds"))
        metafunc.parametrize("round_seed", range(first, first + max(rounds, 1)))


@pytest.mark.slow
def test_a_job_with_drawn_features_is_right(round_seed, tmp_path):
    """`--rounds 1 --seed N` draws round N again."""
    run(draw_setup(round_seed), tmp_path)
