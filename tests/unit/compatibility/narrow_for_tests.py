"""Stores a narrow dead letter and narrow waiting events (`first`), or continues with them."""

import sys
from dataclasses import asdict, dataclass
from datetime import timedelta

import activebroker as ab
from activebroker.windows import Aggregate, Count, Sum, Tumbling


@dataclass(frozen=True)
class Order:
    id: int
    at: int
    cents: int


@dataclass(frozen=True)
class Share:
    part: int


def tens(**more):
    options = {"time": "at", "time_unit": "ms", "lateness": 50, "where": "id < 9"}
    return Aggregate(Tumbling(10), **options, n=Count(), **more)


with ab.Fabric(["atlanta"], data="data") as fabric:
    orders, kept = fabric.channel("orders", Order), {"at": "atlanta", "keep": True}
    shares = orders.map(lambda o: Share(100 // o.id), fields=["id"], name="shares", **kept)
    cents = orders.map(lambda o: Share(o.cents), name="cents", **kept)
    windows = orders.derive(tens(), name="tens", **kept)
    hourly = Aggregate(Tumbling(timedelta(hours=1)), time="at", where="id < 9", n=Count())
    orders.derive(hourly, name="hours", **kept)
    parts, copies = (iter(each.subscribe(timeout=30)) for each in (shares, cents))
    shop = orders.supplier("shop", keep=sys.argv[1] == "first")
    if sys.argv[1] == "first":
        shop.publish_batch([Order(0, 1, 5), Order(1, 2, 6)])
        shop.flush(acknowledged=True)
        assert shares.errors.wait(1)
    else:
        copying, counting = (fabric._membership.describe_filter(e) for e in ("cents", "tens"))
        assert copying.envelope.decided and copying.envelope.transform
        assert counting.envelope.tracking.unit == "ms"
        assert fabric._membership.describe_filter("hours").envelope.tracking.last == 10**11
        (letter,) = shares.errors
        assert (letter.projection, asdict(letter.event.content)) == (("id",), {"id": 0})
        shares.upgrade(ab.Map(lambda o: Share(o.id)))
        assert shares.errors.replay() == 1 and next(parts).content == Share(0)
        windows.upgrade(tens(cents=Sum("cents")))
        results = windows.subscribe(timeout=30)
        shop.publish_batch([Order(2, 3, 7), Order(3, 21, 8)])
        shop.close()
        orders.close()
        assert [(e.content.n, e.content.cents) for e in results] == [(3, None), (1, 8)]
        assert [each.content.part for each in copies] == [7, 8]
        print("continued")
