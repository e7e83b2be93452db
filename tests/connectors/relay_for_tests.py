"""A TCP relay before an HTTP server on loopback: it counts, and delays or cuts answers."""

import math
import select
import socket
import threading
import time
from contextlib import suppress
from socketserver import ThreadingTCPServer


class Relay(ThreadingTCPServer):
    daemon_threads, request_queue_size = True, 64

    def __init__(self, port, delay=0.0):
        super().__init__(("127.0.0.1", 0), None)
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.port, self.delay = port, delay
        self.answer_delay = 0.0
        self.requests = self.bytes = 0
        self.limit = math.inf  # bytes after which each connection is cut
        self.before = lambda request: None  # may hold it back
        self.passes = lambda request, answer: True  # else it cuts; it gets their first lines
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def finish_request(self, client, _):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as server:
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            request = ""
            while data := (ready := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                if ready is client:
                    self.requests += data.count(b" HTTP/1.1\r\n")
                    if not request:
                        self.before(request := _first_line(data))
                    time.sleep(self.delay)
                    server.sendall(data)
                    continue
                self.bytes += len(data)
                if self.bytes > self.limit:
                    return
                if request and not self.passes(request, _first_line(data)):
                    return
                request = ""
                time.sleep(self.answer_delay)
                client.sendall(data)

    def server_close(self):
        self.shutdown()
        super().server_close()


def _first_line(data):
    return data.partition(b"\r\n")[0].decode("latin-1")
