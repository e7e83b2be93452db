"""A program in a Python that lacks what Windows lacks: embedded, and as a broker's client."""

import os
import subprocess
import sys

import pytest

import activebroker as ab
from activebroker.fabric import serve

WINDOWS = """
import os, select, selectors, signal, socket, stat, sys, time
import asyncio, subprocess, numpy, pyarrow, zmq  # they have builds of their own there

class Missing:
    names = "fcntl resource pwd grp termios pty tzdata pandas".split()  # the last two are optional

    def find_spec(self, name, path, target=None):
        if name in self.names:
            raise ModuleNotFoundError(f"No module named {name!r}")

sys.meta_path.insert(0, Missing())
for name in Missing.names:
    sys.modules.pop(name, None)

def remove(module, names):
    for name in names.split():
        vars(module).pop(name, None)

remove(os, '''getuid geteuid getgid fork register_at_fork eventfd pread pwrite readv writev fchmod
    fdatasync posix_fadvise sched_getaffinity sysconf getloadavg setsid killpg uname statvfs mkfifo
    O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK''')
os.process_cpu_count = os.cpu_count
remove(signal, "SIGKILL SIGHUP SIGALRM SIGUSR1 SIGSTOP alarm setitimer pthread_sigmask")
remove(select, "epoll poll kqueue")
remove(socket, "AF_UNIX SO_REUSEPORT MSG_DONTWAIT")
remove(time, "clock_gettime tzset pthread_getcpuclockid")
selectors.DefaultSelector = selectors.SelectSelector

def socketpair():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return socket.create_connection(server.getsockname()), server.accept()[0]
socket.socketpair = socketpair

def sockets_only(read, write, errors, timeout=None, real=select.select):
    for each in (*read, *write):
        if stat.S_ISFIFO(os.fstat(each if isinstance(each, int) else each.fileno()).st_mode):
            raise OSError(10038, "An operation was attempted on something that is not a socket")
    return real(read, write, errors, timeout)
select.select = sockets_only
selectors.SelectSelector._select = staticmethod(sockets_only)

def fstat(descriptor, real=os.fstat):
    mode, *rest = real(descriptor)
    return os.stat_result((mode | 0o666, *rest))
os.fstat = fstat

def set_option(self, option, value, real=zmq.Context.set):
    if option == zmq.MAX_SOCKETS and value > 16383:
        raise zmq.ZMQError(zmq.EINVAL)
    real(self, option, value)
def get_option(self, option, real=zmq.Context.get):
    return 16383 if option == zmq.SOCKET_LIMIT else real(self, option)
zmq.Context.set, zmq.Context.get = set_option, get_option

for clock in ("time", "monotonic", "thread_time", "process_time"):  # they tick 64 times a second
    setattr(time, clock, lambda real=getattr(time, clock): int(real() * 64) / 64)
"""

PROGRAM = """
from dataclasses import dataclass
import activebroker as ab
import activebroker.cli.commands.status
from activebroker import aio
from activebroker.fabric import user_key

@dataclass(frozen=True)
class Trade:
    name: str
    price: float

def play(fabric):
    trades = fabric.channel("trades", Trade)
    dear = trades.derive(lambda trade: trade.price > 100, at="atlanta")
    with dear.subscribe(timeout=60) as events, trades.supplier() as nyse:
        nyse.publish_batch([Trade("IBM", float(price)) for price in range(2000)])
        dear.move(to="consumer")
        nyse.publish(Trade("IBM", 2000.0))
        trades.close()
        print([event.content.price for event in events] == list(range(101, 2001)))

async def awaited():
    async with aio.connect(sys.argv[1], listen=False) as fabric:
        numbers = await fabric.channel("numbers", object)
        async with numbers.subscribe() as events, numbers.supplier() as supplier:
            await supplier.publish(7)
            await numbers.close()
            print([event.content async for event in events])

with ab.Fabric(["atlanta"]) as fabric:
    play(fabric)
with ab.connect(sys.argv[1]) as fabric:
    play(fabric)
asyncio.run(awaited())
print(len(user_key()))
"""


@pytest.mark.slow
def test_an_embedded_fabric_and_a_client_run(tmp_path):
    key, script = ab.generate_key(), tmp_path / "program.py"
    script.write_text(WINDOWS + PROGRAM)
    settings = {"ACTIVEBROKER_KEY": key, "XDG_CONFIG_HOME": str(tmp_path), "PYTHONTZPATH": ""}
    broker = serve("atlanta", "tcp://127.0.0.1:*", key)
    try:
        command = [sys.executable, script, broker.transport.address]
        ran = subprocess.run(command, env=os.environ | settings, capture_output=True, text=True)
    finally:
        broker.stop()
    assert not ran.stderr, ran.stderr
    assert ran.stdout.split() == ["True", "True", "[7]", "40"]
