"""A supplying program in a process of its own, to be killed and started again under its name."""

import multiprocessing
import threading
import traceback

from brokers_for_tests import PATIENCE
from payment_filters_for_tests import Payment

import activebroker as ab


class Till:
    """Payments that come while the process is down wait for its next start."""

    def __init__(self, address, key, streams, **options):
        self.streams, self.has_spool = streams, "spool" in options
        self._arguments = address, key, streams, options
        self._lock = threading.RLock()
        self._waiting, self.published = [], []
        self.start()

    def start(self):
        context = multiprocessing.get_context("forkserver")
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=_serve, args=(theirs, *self._arguments))
        self._process.start()
        theirs.close()
        self._await_answer()
        with self._lock:
            waiting, self._waiting = self._waiting, None
            for stream, payments in waiting:
                self.publish(stream, payments)

    def publish(self, stream, payments):
        with self._lock:
            if self._waiting is None:
                self.call(stream, "publish_batch", payments)
                self.published += payments
            else:
                self._waiting.append((stream, payments))

    def call(self, stream, method, *arguments, **options):
        with self._lock:
            self._pipe.send((stream, method, arguments, options))
            self._await_answer()

    def secure(self):
        """Stop publishing, and do the least that makes the published events survive a kill."""
        with self._lock:
            self._waiting = []
        for stream in self.streams:
            self.call(stream, "flush", acknowledged=not self.has_spool, timeout=PATIENCE)

    def kill(self):
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def _await_answer(self):
        assert not (failure := self._pipe.recv()), failure


def _serve(pipe, address, key, streams, options):
    try:
        fabric, suppliers = ab.connect(address, key, **options), {}
        for stream in streams:
            parent, name = stream.split("/")
            suppliers[stream] = fabric.channel(parent, Payment).supplier(name)
        while True:
            pipe.send("")
            stream, method, arguments, keywords = pipe.recv()
            getattr(suppliers[stream], method)(*arguments, **keywords)
    except ab.ActiveBrokerError:
        pipe.send(traceback.format_exc())
