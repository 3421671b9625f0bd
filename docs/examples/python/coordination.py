"""Locks, elections and watches on the keys of `ios lock` and `ios elect`. Copy this file into your program."""

import itertools
import logging
import math
import re
import threading
import time
from base64 import b64decode, b64encode
from collections import deque
from contextlib import suppress
from os import getenv
from urllib.parse import urlsplit

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.lease import Lease
from requests import RequestException

TTL = 10  # Seconds until the lock of a dead holder is free.
MARGIN = 2  # Seconds for which a lock is safe after `check`.
TIMEOUT = 2  # Seconds until a request goes to the next member.


def connect(endpoint):
    url = urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")
    etcd = etcd3gw.client(
        url.hostname, url.port, protocol="https" if getenv("IOS_CACERT") else url.scheme, api_path="/v3/",
        ca_cert=getenv("IOS_CACERT"), cert_cert=getenv("IOS_CERT"), cert_key=getenv("IOS_CERT_KEY"), timeout=TIMEOUT,
    )
    etcd.session.trust_env = False  # REQUESTS_CA_BUNDLE would replace the CA.
    return etcd


members = deque(map(connect, getenv("IOS_ENDPOINTS", "127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082").split(",")))


def retry(request, attempts=math.inf):
    """Calls `request(etcd)` with one member after another. So the request may take effect twice."""
    for attempt in itertools.count(1):
        etcd = members[0]
        try:
            if getenv("IOS_USER") and not etcd.session.headers.get("Authorization"):
                login = {"name": getenv("IOS_USER"), "password": getenv("IOS_PASSWORD")}
                etcd.session.headers["Authorization"] = etcd.post(etcd.get_url("auth/authenticate"), json=login)["token"]
            return request(etcd)
        except (Etcd3Exception, RequestException) as error:
            text = getattr(error, "detail_text", str(error))
            is_final = type(error) is Etcd3Exception and not re.search("auth token|auth store|too many requests", text)
            if is_final or attempt >= attempts:
                raise RuntimeError(text) from None
            logging.warning("trying again: %s", text)
        etcd.session.headers["Authorization"] = None
        if members[0] is etcd:
            members.rotate(-1)
        time.sleep(0.2)


def encode(text):
    return b64encode(text.encode()).decode()


def follow(prefix, nested=True):
    """Yields a dict of all keys with the prefix, the oldest first: now, and after changes.

    With `nested=False`, keys with a slash after the prefix are left out.
    """
    keys = {"key": encode(prefix), "range_end": encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}
    previous = None
    while True:
        found = retry(lambda etcd: etcd.post(etcd.get_url("kv/range"), json=keys))
        pairs = sorted(found.get("kvs", []), key=lambda pair: int(pair["create_revision"]))
        if not nested:
            pairs = [pair for pair in pairs if b"/" not in b64decode(pair["key"]).removeprefix(prefix.encode())]
        if pairs != previous:
            yield {b64decode(pair["key"]).decode(): b64decode(pair.get("value", "")).decode() for pair in pairs}
        previous = pairs
        # A change, a compaction, an error and a long silence all lead to a new read.
        # The library's own `watch` reports only the first of these.
        etcd, watch = members[0], {"create_request": {**keys, "start_revision": int(found["header"]["revision"]) + 1}}
        with suppress(RequestException):
            with etcd.session.post(etcd.get_url("watch"), json=watch, stream=True, timeout=10) as stream:
                next((line for line in stream.iter_lines() if line and b'"created"' not in line), None)
        time.sleep(0.1)


def read_clocks():
    """The monotonic clock stands still while the machine is suspended, and the time of day can be set back."""
    return time.monotonic(), time.time()


class LockLost(Exception):
    pass


class Lock:
    """`with Lock(name, value)` waits for its turn: the oldest key `name/ID` holds the lock."""

    def __init__(self, name, value):
        self._prefix, self._value = f"{name}/", value

    def __enter__(self):
        self._released = threading.Event()
        self._lease = retry(lambda etcd: etcd.lease(TTL))
        self.key = f"{self._prefix}{self._lease.id:x}"
        try:
            retry(lambda etcd: etcd.put(self.key.encode(), self._value.encode(), self._lease))
            self.token = self._create_revision()
            threading.Thread(target=self._keep_alive, args=[self._released], daemon=True).start()
            for queue in follow(self._prefix, nested=False):
                if not self.token or self.key not in queue:
                    raise LockLost("the place in the queue is lost")
                if next(iter(queue)) == self.key:
                    self._refresh()
                    self.check()
                    return self
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        self._released.set()
        with suppress(RuntimeError):  # Then the lease expires.
            retry(lambda etcd: Lease(self._lease.id, etcd).revoke(), attempts=len(members))

    def check(self):
        """Raises LockLost unless the lease lasts for MARGIN more seconds. Sends no request."""
        if self._released.is_set() or any(now + MARGIN > end for now, end in zip(read_clocks(), self._expires)):
            raise LockLost("the lock may be lost")

    def put(self, key, value):
        """Writes only if the lock is still held when the write arrives."""
        own = {"key": encode(self.key), "result": "EQUAL"}
        fence = [
            {**own, "target": "CREATE", "create_revision": self.token},
            {**own, "target": "LEASE", "lease": self._lease.id},  # A restore can bring the key back, with another lease.
        ]
        write = {"request_put": {"key": encode(key), "value": encode(value)}}
        if not retry(lambda etcd: etcd.transaction({"compare": fence, "success": [write]})).get("succeeded"):
            raise LockLost("the write is refused: the lock is lost")

    def _create_revision(self):
        found = retry(lambda etcd: etcd.get(self.key.encode(), metadata=True))
        return int(found[0][1]["create_revision"]) if found else 0

    def _refresh(self):
        # The time counts from the request, because the answer may be late.
        sent, ttl = retry(lambda etcd: (read_clocks(), Lease(self._lease.id, etcd).refresh()))
        has_key = self._create_revision() == self.token
        self._expires = [start + ttl if has_key else -math.inf for start in sent]

    def _keep_alive(self, released):
        while not released.wait(TTL / 10):
            self._refresh()
