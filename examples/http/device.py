"""A device that has only Python's standard library publishes each reading exactly once.

    ACTIVEBROKER_KEY=TOKEN python device.py roof http://127.0.0.1:7480 ... < readings.jsonl

The channel `readings` needs a log. A batch is repeated, at the next broker, until it is
acknowledged. Its number is that of its place in the input, so the same input can be sent again
after a crash.
"""

import gzip
import os
import sys
import time
from http.client import HTTPException
from itertools import count, cycle, islice
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

LINES = 100  # in a batch


def send(broker, device, number, lines):
    """Whether the batch is acknowledged."""
    url = f"{broker}/channels/readings/events?{urlencode({'supplier': device, 'batch': number})}"
    headers = {
        "Authorization": f"Bearer {os.environ['ACTIVEBROKER_KEY']}",
        "Content-Type": "application/x-ndjson",
        "Content-Encoding": "gzip",
    }
    try:
        with urlopen(Request(url, gzip.compress(b"".join(lines)), headers), timeout=90):
            return True
    except HTTPError as error:
        with error:
            if error.code not in (409, 429, 503):  # 409: a dead broker still has the name
                sys.exit(error.read().decode())
    except (OSError, HTTPException) as error:
        print(f"{broker}: {error}", file=sys.stderr)
    return False


def main(device, *urls):
    brokers = cycle(urls)
    broker = next(brokers)
    for number in count():
        if not (lines := list(islice(sys.stdin.buffer, LINES))):
            break
        while not send(broker, device, number, lines):
            time.sleep(0.5)
            broker = next(brokers)


if __name__ == "__main__":
    main(*sys.argv[1:])
