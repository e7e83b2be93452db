"""activebroker run filters.py:Large --from orders.csv"""

import activebroker as ab


class Large(ab.FIFOFilter):
    def enqueue(self, event):
        order = event.content
        if order.country == "DE" and order.cents > 10_000:
            super().enqueue(event)


class Returning(ab.FIFOFilter):
    """Orders of customers who have ordered before."""

    def __init__(self):
        self.customers = set()

    def enqueue(self, event):
        if event.content.customer in self.customers:
            super().enqueue(event)
        self.customers.add(event.content.customer)
