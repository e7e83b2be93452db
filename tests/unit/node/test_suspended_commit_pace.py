from activebroker.node.stage.checkpoints.commit_pace import BURST, CommitPace


def waits(pace, now):
    pace.made(now)
    found = pace.due > now
    pace.made(now + 0.05)  # so that the wait has gathered something
    pace.committed()
    return found


def test_commits_do_not_wait_for_a_while_after_a_change():
    pace, times = CommitPace(), (n / 10 + 0.001 for n in range(100))
    assert [waits(pace, next(times)) for _ in range(BURST + 2)][-2:] == [True, True]
    pace.suspend()
    assert [waits(pace, next(times)) for _ in range(BURST + 1)] == [False] * BURST + [True]
