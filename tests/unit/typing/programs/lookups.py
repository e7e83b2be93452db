"""A user's program. A line that ends with `# error` must be rejected, and no other."""

from dataclasses import dataclass
from typing import Any, assert_type

import activebroker as ab
from activebroker import aio


@dataclass(frozen=True)
class Customer:
    id: int
    tier: str


def tier_of(table: ab.Table[Customer]) -> str:
    assert_type(table.get(1), Customer | None)
    assert_type(table.as_of("at").get(1, table[2]), Customer)
    print(table.get(1).tier)  # error
    print(table[1].tear)  # error
    return table[1].tier if 1 in table else ""


def blocking(fabric: ab.Fabric) -> None:
    customers = fabric.channel("customers", Customer)
    tier_of(customers.table(key="id", deleted=lambda row: not row.tier))
    customers.table(key="id", deleted=lambda row: row.gone)  # error
    assert_type(fabric.table("c.csv", key="id", type=Customer)[1], Customer)
    assert_type(ab.load_table("c.csv", key=("id", "tier"), follow=True)[1], Any)


async def awaiting(fabric: aio.Fabric) -> None:
    customers = await fabric.channel("customers", Customer)
    tier_of(table := await customers.table(key="id", time="at"))
    assert_type(await table.fetch(1), Customer | None)
    assert_type((await fabric.table("c.csv", key="id", type=Customer))[1], Customer)
