"""The work of a store's merges follows what is written."""

from activebroker.state.scratch import Scratch
from activebroker.state.store import StateStore


def test_one_key_makes_a_copied_store_rewrite_no_block():
    store = StateStore(Scratch({}, 4096))
    for run in range(6):
        store.write([b"%d-%05d" % (run, n) for n in range(2000)], [b"value"] * 2000)
    copy = store.copy()
    before = list(copy._blocks())
    copy.compact(copy.write([b"9-00000"], [b"value"]), 12_001)
    assert [each for each in copy._blocks() if each not in before][1:] == []
    for n in range(1, 1000):
        copy.compact(copy.write([b"9-%05d" % n], [b"value"]), 12_001 + n)
    assert not set(map(id, before)) <= set(map(id, copy._blocks()))
