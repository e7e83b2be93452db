"""The keyed filters of the job `maximum`: a payment passes if it is its card's highest so far."""

import activebroker as ab


class Maximum(ab.KeyedFilter):
    key = "card"

    def __init__(self):
        self.highest = 0

    def enqueue(self, event):
        if event.content["amount"] > self.highest:
            self.highest = event.content["amount"]
            super().enqueue(event)


class NestedMaximum(ab.KeyedFilter):
    key = "buyer.card"

    def __init__(self):
        self.highest = 0

    def enqueue(self, event):
        if event.content["order"]["amount"] > self.highest:
            self.highest = event.content["order"]["amount"]
            super().enqueue(event)
