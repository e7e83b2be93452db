"""The bank of the CERI paper: a deposit and two withdrawals that exceed it cause an overdraft
notice, which contains all three. The comments name the five calls of the paper's interface.

Balance inquiries are in no step of the pattern, and so never leave the cash machine.

The paper's five calls are these here:

- Register: `notices = transactions.derive(pattern, at=...)`. `at="consumer"` is the paper's local
  evaluation.
- Unregister: `notices.close()`. Unregister all: `transactions.close()`, which ends all that is
  derived from the channel.
- Publish: `supplier.publish(content)`.
- Add a listener: `notices.subscribe(callback)`, or iterate over `notices.subscribe()`.
"""

from dataclasses import dataclass

import activebroker as ab
from activebroker.patterns import Pattern


@dataclass(frozen=True)
class Transaction:
    account: str
    at: float


@dataclass(frozen=True)
class Deposit(Transaction):
    dollars: int


@dataclass(frozen=True)
class Withdrawal(Transaction):
    dollars: int


@dataclass(frozen=True)
class Inquiry(Transaction):
    pass


def overdraws(second, matched):
    return matched.first.dollars + second.dollars > matched.deposit.dollars


overdraft = (
    Pattern(name="Overdraft", key="account", time="at", within=3600)
    .begin("deposit", Deposit)
    .followed_by("first", Withdrawal)
    .followed_by("second", overdraws, type=Withdrawal)
)

DAY = [
    Deposit("Ada", 0, 100),
    Deposit("Bob", 5, 500),
    Withdrawal("Ada", 10, 60),
    Inquiry("Ada", 15),
    Withdrawal("Bob", 20, 60),
    Withdrawal("Bob", 25, 70),
    Withdrawal("Ada", 30, 70),
]


def run(fabric: ab.Fabric) -> list:
    transactions = fabric.channel("transactions", Transaction)
    notices = transactions.derive(overdraft, at="atlanta")  # register
    with notices.subscribe() as listener:  # add listener
        with transactions.supplier("machine") as machine:
            for each in DAY:
                machine.publish(each)  # publish
        got = [next(iter(listener)).content]
    notices.close()  # unregister
    transactions.close()  # unregister all: this ends each channel that is derived from it
    for notice in got:
        print(notice.account, notice.deposit, notice.first, notice.second, notice.causes, sep="\n")
    return got


if __name__ == "__main__":
    with ab.Fabric(brokers=["atlanta"]) as fabric:
        run(fabric)
