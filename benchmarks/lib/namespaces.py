"""Hosts on one machine: network namespaces that a switch connects by links of a given rate.

Every host has an interface of its own (one end of a veth pair), whose other end is a port of a
bridge. A token bucket at the host's end limits what it sends, one at the port's end what it gets.
The bridge has a namespace too, so nothing of the machine's own network is touched. Needs Linux,
root (CAP_NET_ADMIN and CAP_SYS_ADMIN), iproute2 and sysctl.

`sites` makes another shape: a hub, and sites behind firewalls on slow links. It also needs
`/dev/net/tun`. `.ci/nightly sites` runs the product on those links.
"""

import os
import secrets
import shutil
import signal
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from types import FrameType
from typing import Any

from benchmarks.lib.uplink import Uplink

NAMES = Path("/run/netns")  # where `ip netns` keeps namespaces alive
SUBNET = "10.213.0"  # of the hosts; nobody outside sees it
SITES = "10.214"  # each site has a subnet of it
SITE_MBIT = 1000  # within a site
UPLINK_QUEUE = "2s"  # that a packet may wait for an uplink, as in a modem
TUNSETIFF, BARE_TUN = 0x400454CA, 0x1001  # IFF_TUN | IFF_NO_PI
MTU = 1500  # bytes of an IP packet
FRAME = MTU + 14  # bytes of it on the link, as the token bucket counts
SEGMENT = MTU - 52  # bytes of it that are payload of TCP, with timestamps
BURST = 0.01  # seconds of the rate that may leave at once
LATENCY = 0.2  # seconds that a packet may wait in a token bucket; others are dropped
TCP = "reno"  # every kernel has it, and it shares a link more evenly than BBR


class NamespacesUnavailable(Exception):
    """This system does not let us make network namespaces; the message says what is missing."""


@dataclass(frozen=True)
class Host:
    """A place for processes, with an address that the other hosts reach."""

    name: str
    namespace: str
    address: str

    def command(self, *words: str) -> list[str]:
        """The command line that runs a program in this host."""
        return ["ip", "netns", "exec", self.namespace, *words]

    def drop(self, *conditions: str) -> None:
        """Drop the arriving packets that meet any of these conditions of nftables, such as
        "ip saddr 10.213.0.2", and no others."""
        if shutil.which("nft") is None:
            raise NamespacesUnavailable("`nft` is not installed (package nftables)")
        rules = "".join(f"iifname eth0 {each} drop; " for each in conditions)
        chain = f"chain input {{ type filter hook input priority 0; {rules}}}"
        _run(*self.command("nft", f"flush ruleset; table inet test {{ {chain}; }}"))

    def renumbered(self, address: str) -> Host:
        """Give the host another address in place of its own, and return it with that."""
        _ip("-n", self.namespace, "addr", "del", f"{self.address}/24", "dev", "eth0")
        _ip("-n", self.namespace, "addr", "add", f"{address}/24", "dev", "eth0")
        return Host(self.name, self.namespace, address)


def goodput(mbit: float) -> float:
    """The payload bytes a second that TCP can carry over a link of `mbit` Mbit/s."""
    return mbit * 1e6 / 8 * SEGMENT / FRAME


@contextmanager
def network(links: Mapping[str, float]) -> Iterator[dict[str, Host]]:
    """Hosts by name; `links` has the rate of each one's link, in Mbit/s each way.

    All of it is gone when the block ends, however it ends (SIGTERM included), and so is every
    process in a host that outlived the block. Raises NamespacesUnavailable.
    """
    with _prefix() as prefix:
        switch = f"{prefix}-switch"
        hosts = {
            name: Host(name, f"{prefix}-{name}", f"{SUBNET}.{number}")
            for number, name in enumerate(links, 1)
        }
        _make_switch(switch)
        for number, host in enumerate(hosts.values(), 1):
            _connect(host, switch, f"port{number}", links[host.name])
        yield hosts


@contextmanager
def sites(
    inner: Mapping[str, Sequence[str]], kbit: float = 64, delay: float = 0.3
) -> Iterator[tuple[dict[str, Host], dict[str, Uplink]]]:
    """The host "hub" and sites that admit no connection: hosts by name, and uplinks by site.

    A site has a host of its own name, which can dial the hub, at `kbit` kbit/s and `delay` seconds
    each way. Its `inner` hosts reach only that host and each other. Ends as `network` does.
    """
    with _prefix() as prefix, ExitStack() as stack:
        hub = Host("hub", f"{prefix}-hub", f"{SUBNET}.1")
        hosts, uplinks = {"hub": hub}, {}
        _make_router(hub)
        for number, (name, others) in enumerate(inner.items(), 1):
            subnet = f"{SITES}.{number}"
            site = hosts[name] = Host(name, f"{prefix}-{name}", f"{subnet}.1")
            _make_router(site)
            for port, other in enumerate(others, 2):
                hosts[other] = Host(other, f"{prefix}-{other}", f"{subnet}.{port}")
                _connect(hosts[other], site.namespace, f"port{port}", SITE_MBIT)
            near = stack.enter_context(_tunnel(site, "wan0", "default", kbit))
            far = stack.enter_context(_tunnel(hub, f"wan{number}", f"{subnet}.0/24", kbit))
            uplinks[name] = stack.enter_context(closing(Uplink(near, far, delay)))
        yield hosts, uplinks


@contextmanager
def _prefix() -> Iterator[str]:
    """How the names of new namespaces begin; they are removed when the block ends."""
    check_system()
    prefix = f"ab-{secrets.token_hex(4)}"
    former = signal.signal(signal.SIGTERM, _exit)
    try:
        yield prefix
    finally:
        # A second Ctrl-C must not stop the clean-up half-way.
        interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN)
        try:
            _remove(prefix)
        finally:
            signal.signal(signal.SIGINT, interrupt)
            signal.signal(signal.SIGTERM, former)


def check_system() -> None:
    """Raise NamespacesUnavailable, saying why, where `network` cannot work."""
    if not sys.platform.startswith("linux"):
        raise NamespacesUnavailable("network namespaces need Linux")
    for tool, package in (("ip", "iproute2"), ("tc", "iproute2"), ("sysctl", "procps")):
        if shutil.which(tool) is None:
            raise NamespacesUnavailable(f"`{tool}` is not installed (package {package})")
    if os.geteuid() != 0:
        raise NamespacesUnavailable("network namespaces need root (CAP_NET_ADMIN)")


def inside(pipe: Connection, host: Host, role: Callable[..., None], *arguments: Any) -> None:
    """The role of a worker that runs another role in a host: `start(name, inside, host, role)`."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # it is the starter that ends us
    enter(host.namespace)
    role(pipe, *arguments)


def enter(namespace: str) -> None:
    """Go to a namespace with this thread, and those that it starts from now on."""
    with (NAMES / namespace).open() as opened:
        os.setns(opened, os.CLONE_NEWNET)


# --- building and removing ----------------------------------------------------------------------


def _make_switch(namespace: str) -> None:
    try:
        _ip("netns", "add", namespace)
        _ip("-n", namespace, "link", "add", "name", "bridge0", "type", "bridge")
    except subprocess.CalledProcessError as error:
        raise NamespacesUnavailable(_reason(error)) from error
    _ip("-n", namespace, "link", "set", "bridge0", "up")


def _make_router(host: Host) -> None:
    """Make a host that is the switch of its subnet, and forwards nothing out of it."""
    _make_switch(host.namespace)
    _ip("-n", host.namespace, "addr", "add", f"{host.address}/24", "dev", "bridge0")
    _ip("-n", host.namespace, "link", "set", "lo", "up")
    settings = f"net.ipv4.tcp_congestion_control={TCP}", "net.ipv4.ip_forward=0"
    _run(*host.command("sysctl", "-qw", *settings))


@contextmanager
def _tunnel(host: Host, device: str, route: str, kbit: float) -> Iterator[int]:
    """The descriptor of a new TUN device, from which the host's packets for `route` are read."""
    import fcntl  # not on Windows

    try:
        # A device belongs to the namespace of the thread that has opened it.
        with ThreadPoolExecutor(1, initializer=enter, initargs=(host.namespace,)) as thread:
            descriptor = thread.submit(os.open, "/dev/net/tun", os.O_RDWR).result()
    except OSError as error:
        raise NamespacesUnavailable(f"no TUN device: {error}") from error
    try:
        fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", device.encode(), BARE_TUN))
        here = "-n", host.namespace
        bucket = "tbf", "rate", f"{kbit:g}kbit", "burst", str(FRAME + 100), "latency", UPLINK_QUEUE
        _run("tc", *here, "qdisc", "add", "dev", device, "root", *bucket)
        _ip(*here, "link", "set", device, "up")
        _ip(*here, "route", "add", route, "dev", device, "src", host.address)
        yield descriptor
    finally:
        os.close(descriptor)


def _connect(host: Host, switch: str, port: str, mbit: float) -> None:
    """Make a host and its link to the switch."""
    here, there = ("-n", host.namespace), ("-n", switch)
    _ip("netns", "add", host.namespace)
    pair = ("type", "veth", "peer", "name", "eth0", "netns", host.namespace)
    try:
        _ip(*there, "link", "add", "name", port, *pair)
        _limit(host.namespace, "eth0", mbit)
        setting = f"net.ipv4.tcp_congestion_control={TCP}"
        _ip("netns", "exec", host.namespace, "sysctl", "-qw", setting)
    except subprocess.CalledProcessError as error:
        raise NamespacesUnavailable(_reason(error)) from error
    _limit(switch, port, mbit)
    _ip(*there, "link", "set", port, "master", "bridge0", "up")
    _ip(*here, "addr", "add", f"{host.address}/24", "dev", "eth0")
    _ip(*here, "link", "set", "lo", "up")
    _ip(*here, "link", "set", "eth0", "up")


def _limit(namespace: str, device: str, mbit: float) -> None:
    """Limit what leaves by a device. A bucket that is too small wastes the link; too large, and
    short transfers are faster than it."""
    rate = f"{mbit * 1e6:.0f}bit"
    burst = max(4 * FRAME, round(mbit * 1e6 / 8 * BURST))
    bucket = ("tbf", "rate", rate, "burst", str(burst), "latency", f"{LATENCY * 1e3:.0f}ms")
    _run("tc", "-n", namespace, "qdisc", "add", "dev", device, "root", *bucket)


def _remove(prefix: str) -> None:
    """Remove all namespaces of a network, with the processes in them."""
    for path in NAMES.glob(f"{prefix}-*"):
        with suppress(subprocess.CalledProcessError):  # the others go all the same
            for pid in _ip("netns", "pids", path.name).split():
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            _ip("netns", "del", path.name)
    if left := [path.name for path in NAMES.glob(f"{prefix}-*")]:
        raise RuntimeError(f"network namespaces are left: {', '.join(left)}")


def _ip(*arguments: str) -> str:
    return _run("ip", *arguments)


def _run(*command: str) -> str:
    # In a session of its own: Ctrl-C is for us, and must not end a command of the clean-up.
    return subprocess.run(
        command, check=True, capture_output=True, text=True, start_new_session=True
    ).stdout


def _reason(error: subprocess.CalledProcessError) -> str:
    return f"`{' '.join(error.cmd)}` failed: {error.stderr.strip()}"


def _exit(number: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + number)
