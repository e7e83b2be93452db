"""A sink in a broker's configuration gets the first events of a channel that is created later."""

import json

import pytest
from brokers_for_tests import until

import activebroker as ab
from activebroker.cli.commands import broker_connectors
from activebroker.fabric.broker.startup import serve


class Copy(ab.FIFOFilter):
    def enqueue(self, event):
        super().enqueue(event)


@pytest.mark.parametrize("fed_by", ["configured source", "other source", "supplier"])
def test_it_misses_nothing(fed_by, tmp_path, request, monkeypatch, caplog):
    monkeypatch.setattr(broker_connectors, "RETRY", 0.3)
    hub = serve("hub", "tcp://127.0.0.1:*", key := ab.generate_key(), replicated=False)
    request.addfinalizer(hub.stop)
    (tmp_path / "in.jsonl").write_text('{"n": 1}\n')
    tables = {"sink": [{"channel": "out", "url": "out.jsonl", "name": "copy"}]}
    if fed_by == "configured source":
        tables["source"] = [{"channel": "in", "url": "in.jsonl", "type": "json", "name": "feed"}]
    declared = broker_connectors.take_declared(tmp_path / "hub.toml", tables)
    starter = broker_connectors.ConnectorStarter(declared, "hub", hub.transport.address, key)
    starter.start()
    request.addfinalizer(starter.join)
    request.addfinalizer(starter.stop)
    until(lambda: "waits for the channel" in caplog.text, "the sink waits")
    with ab.connect(hub.transport.address, key=key) as fabric:
        above = fabric.channel("in", ab.Json)
        if fed_by == "supplier":
            with fabric.channel("out", ab.Json).supplier() as supplier:
                supplier.publish({"n": 1})
        else:
            if fed_by == "other source":
                above.add_source(tmp_path / "in.jsonl", at="hub", name="feed")
            else:
                until(lambda: fabric.status()["connectors"], "the source is added")
                above = above.derive(Copy, at="hub")
            assert fabric.connector("feed").status()["state"] == "waiting"
            above.derive(Copy, at="hub", name="out")
            fabric.connector("feed").wait(30)
        fabric.connector("copy").close(timeout=None)
    assert json.loads((tmp_path / "out.jsonl").read_text()) == {"n": 1}
