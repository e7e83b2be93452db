"""The evaluation of `IntervalJoin`.

Each side of a join numbers its waiting events with *places*, and they expire in that order.

- The newest events stay objects in a dict by key if they came in pieces of up to 256, since calls
  of Arrow would cost more.
- Other recent events are segments of columns, with a sorted array of hashes and rows for binary
  searches.
- The oldest are rows of the side's store, under the hash of their key.

A stored row is due when its event expires, so the due index gives the unmatched events in order,
and expired rows need no tombstones. A join with up to 4,096 small events has no store. Keys are
compared as bytes; a value without such bytes gets a numbered token, and stays in memory. Key
functions, and classes with code of their own, need an object for each event. The text of a `Json`
event is decoded and written again for its results, since a `Json` field has one spelling.
"""
