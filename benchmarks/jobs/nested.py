"""The jobs' functions for nested payments, whose times are ISO 8601 strings."""

from datetime import datetime
from hashlib import sha256

CARD, SHOP, AMOUNT = "buyer.card", "order.shop", "order.amount"


def card(p):
    return p["buyer"]["card"]


def shop(p):
    return p["order"]["shop"]


def amount(p):
    return p["order"]["amount"]


def seconds(p):
    return datetime.fromisoformat(p["at"]).timestamp()


def summary(p):
    return {
        "id": p["id"],
        "card": p["buyer"]["card"],
        "country": p["buyer"].get("country"),
        "euros": p["order"]["amount"] * 0.9,
    }


def anonymous(p):
    buyer = sha256(p["buyer"]["card"].encode()).hexdigest()[:16]
    return {
        "id": p["id"],
        "buyer": buyer,
        "shop": p["order"]["shop"],
        "amount": p["order"]["amount"],
    }


def is_paid(p):
    return p["order"]["status"] == "paid"


def with_tier(cards):
    return lambda p: p | {"tier": cards[p["buyer"]["card"]]["tier"]}


def in_euros(p):
    return {"at": p["at"], "tier": p["tier"], "euros": p["order"]["amount"] * 0.9}
