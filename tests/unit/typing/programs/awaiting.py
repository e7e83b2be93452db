"""A user's program for asyncio. A line that ends with `# error` must be rejected, and no other."""

from dataclasses import dataclass
from typing import Any, assert_type

import activebroker as ab
from activebroker import aio


@dataclass(frozen=True)
class Quote:
    price: float


async def typed() -> None:
    async with aio.open(ab.Fabric) as fabric:
        quotes = await fabric.channel("quotes", Quote)
        large = await quotes.derive(lambda quote: quote.price > 100)
        assert_type(large, aio.Channel[Quote])
        await quotes.derive(lambda quote: quote.prize > 100)  # error
        async with quotes.supplier() as supplier, large.subscribe() as events:
            await supplier.publish(Quote(1.0))
            await supplier.publish(42)  # error
            await supplier.flush()
            async for event in events:
                print(event.content.prize)  # error
            await events.commit()
        assert_type(await quotes.map_batches(lambda batch: batch), aio.Channel[Quote])
        await large.move("a")
        await large.move(1)  # error
        assert_type(large.sync, ab.Channel[Quote])
        assert_type(await fabric.channel("objects", object), aio.Channel[Any])


async def untyped(channel: aio.Channel, supplier: aio.Supplier) -> aio.Subscription:
    await supplier.publish(42)
    return await channel.subscribe()
