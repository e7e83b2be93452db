"""What a fabric reads of a source, and what its snapshot has."""

import pickle
from concurrent.futures import ThreadPoolExecutor

import activebroker as ab
from activebroker.events import type_of
from activebroker.io.files.reader import Demand
from activebroker.io.schemes import SOURCES, url_of
from activebroker.io.snapshots.schemes import snapshot_of
from predicate_extract import TRUE


def on_a_fabric(url, type, **options):
    """The suppliers and contents of the events, and the errors and contents of the bad records."""

    def bad_records():
        try:
            source.wait()
            return [(each.error, each.content) for each in channel.errors]
        finally:
            channel.close()

    with ab.Fabric() as fabric, ThreadPoolExecutor(1) as pool:
        channel = fabric.channel("orders", type)
        events = channel.subscribe(timeout=120)
        source = channel.add_source(url, name="in", **options)
        bad = pool.submit(bad_records)
        return [(each.supplier, each.content) for each in events], bad.result()


class Taken:
    """A snapshot whose files and partitions are each cut into so many parts."""

    def __init__(self, url, type, parts=1, **options):
        self.type = type_of(type)
        self.snapshot = snapshot = snapshot_of("in", url_of(SOURCES, url, **options))
        cuts = [part for each in snapshot.splits(self.type) for part in snapshot.cut(each, parts)]
        self.splits = [each._replace(number=number) for number, each in enumerate(cuts)]

    def read(self):
        """As `on_a_fabric`, with each split read as in another process."""
        events, bad = [], []
        for each in self.splits:
            snapshot, split = pickle.loads(pickle.dumps((self.snapshot, each)))
            for batch, letters in snapshot.events([split], Demand(self.type, TRUE)):
                events += () if batch is None else batch.events()
                bad += [(letter.error, letter.content) for letter in letters]
        places = [(each.supplier, each.seq) for each in events]
        assert places == sorted(set(places))
        return [(each.supplier, each.content) for each in events], bad
