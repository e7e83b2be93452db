"""A deployment on separate hosts keeps working through faults of its network, and names them."""

import time

import pytest
from brokers_for_tests import until
from plant_for_tests import BROKERS, PATIENCE, PUMPS, SPARE_ADDRESS, running

pytestmark = [pytest.mark.slow, pytest.mark.promise, pytest.mark.timeout(900)]


def expected_sums(pump, windows):
    for start in range(0, 10 * windows, 10):
        hot = [2 * c for n in range(start, start + 10) if (c := n * 37 % 100) > 20]
        yield pump, start, len(hot), sum(hot)


def test_results_are_exact_and_keep_coming_through_partitions_loss_and_a_new_address(tmp_path):
    def survives(fault, kind, *names):
        """The status has to name the fault, and work has to continue while it lasts."""

        def is_named():
            time.sleep(2)
            found[:] = [each for each in plant.findings() if each["kind"] == kind]
            return any(all(repr(name) in each["text"] for name in names) for each in found)

        found, began = [], time.monotonic()
        until(is_named, f"the status names {fault}", PATIENCE)
        print(f"{fault}: {plant.await_progress(began)}", flush=True)

    with running(tmp_path) as plant:
        plant.await_progress(time.monotonic())
        assert plant.findings() == []
        leader = plant.leader()
        one, other = (each for each in BROKERS if each != leader)

        for host in plant.hosts.values():
            host.drop("numgen random mod 100 < 5")
        survives("5% loss", "link_lossy")

        plant.deafen(("office", leader), (leader, "office"))
        survives("a partial partition", "link_down", leader, "office")

        plant.deafen((one, other))
        survives("a one-way partition", "link_down", one, other)

        plant.deafen()
        plant.hosts["dallas"] = plant.hosts["dallas"].renumbered(SPARE_ADDRESS)
        survives("a broker whose address is gone", "data_directory", "dallas")
        plant.brokers["dallas"].kill()
        plant.start_broker("dallas")
        began = time.monotonic()
        until(lambda: time.sleep(2) or not plant.findings(), "it is healthy again", PATIENCE)
        print(f"its return at the new address: {plant.await_progress(began)}")

        assert plant.notes("office", "gap") == []
        sales = [tuple(values) for _, *values in plant.notes("office", "sale")]
        assert sales == [(n, n + 1) for n in range(len(sales))]
        sums = [tuple(values) for _, *values in plant.notes("office", "sum")]
        for pump in PUMPS:
            own = [each for each in sums if each[0] == pump]
            assert len(own) > 20 and own == [*expected_sums(pump, len(own))]
