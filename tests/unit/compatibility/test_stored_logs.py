"""Logs that earlier releases wrote open, give their events, and take more."""

import shutil
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from stored_events_for_tests import LOGS, content, plain, steps

import activebroker as ab


@pytest.fixture(params=[f"version_{version}/{name}" for version in (1, 2) for name in LOGS])
def folder(request, tmp_path):
    stored = Path(__file__).with_name("logs") / request.param
    return shutil.copytree(stored, tmp_path / stored.name)


def class_of(folder):
    return LOGS[folder.name][-1][0]


@contextmanager
def logged(folder):
    with ab.Fabric(brokers=["disk"]) as fabric:
        channel = fabric.channel(folder.name, class_of(folder))
        channel.log(folder, at="disk", segment_bytes=16_384)
        yield channel
        channel.close()


def numbered(supplier, first, contents):
    return [(supplier, seq, plain(each)) for seq, each in enumerate(contents, first)]


def stored(folder):
    return [
        event
        for _, supplier, _, seq, contents in steps(LOGS[folder.name])
        for event in numbered(supplier, seq, contents)
    ]


def read(channel, since=0):
    with channel.subscribe(since=since, follow=False, timeout=30) as events:
        found = [(event.supplier, event.seq, plain(event.content)) for event in events]
        assert not events.errors
    return found


@pytest.mark.slow
def test_it_gives_its_events(folder):
    events = stored(folder)
    with logged(folder) as channel:
        assert channel.positions() == range(len(events))
        assert read(channel) == events
        assert read(channel, 110) == events[110:]
        assert read(channel, datetime(2020, 1, 1, tzinfo=UTC)) == events


@pytest.mark.slow
def test_it_knows_its_batches_and_takes_more(folder):
    last = max(number or 0 for _, _, number, _, _ in steps(LOGS[folder.name]))
    more = [content(n, class_of(folder)) for n in range(1000, 1040)]
    with logged(folder) as channel:
        assert channel.publish_once(more, supplier="job", number=last) == 0
        assert channel.publish_once(more, supplier="job", number=last + 1) == 40
        with channel.supplier("east") as east:
            east.publish_batch(more)
            east.flush(acknowledged=True)
    added = numbered("job", (last + 2) << 32, more) + numbered("east", 0, more)
    with logged(folder) as channel:
        assert read(channel) == stored(folder) + added
