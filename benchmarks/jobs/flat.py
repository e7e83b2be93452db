"""The jobs' functions for flat and irregular payments. All Python engines run these."""

from hashlib import sha256
from operator import itemgetter

CARD, SHOP, AMOUNT = "card", "shop", "amount"
card, shop, amount, seconds = map(itemgetter, (CARD, SHOP, AMOUNT, "at"))


def summary(p):
    return {
        "id": p["id"],
        "card": p["card"],
        "country": p.get("country"),
        "euros": p["amount"] * 0.9,
    }


def anonymous(p):
    buyer = sha256(p["card"].encode()).hexdigest()[:16]
    return {"id": p["id"], "buyer": buyer, "shop": p["shop"], "amount": p["amount"]}


def is_paid(p):
    return p["status"] == "paid"


def with_tier(cards):
    return lambda p: p | {"tier": cards[p["card"]]["tier"]}


def in_euros(p):
    return {"at": p["at"], "tier": p["tier"], "euros": p["amount"] * 0.9}
