"""Five programs on the library aetcd, each with one classic bug: clients.py NAME SECONDS [repaired]

Each checks its own result, and passes on a cluster without faults. `REPAIRED` marks what the fixed version does differently.
"""

import asyncio
import itertools
import os
import sys
import time
import traceback
from contextlib import suppress

import aetcd
from aetcd import rpc
from aetcd.exceptions import ClientError, RevisionCompactedError, UnauthenticatedError

NAME = sys.argv[1]
END = time.monotonic() + float(sys.argv[2])
REPAIRED = sys.argv[3:] == ["repaired"]
PATIENCE = 10  # Seconds after which a program that makes no progress has failed.


def connect(**login):
    host, port = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0].split(":")
    backoff = {"grpc.initial_reconnect_backoff_ms": 100, "grpc.max_reconnect_backoff_ms": 500}
    return aetcd.Client(host, int(port), timeout=2, options=backoff, **login)


async def retry(request):
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return await request()
        except ClientError as error:
            assert time.monotonic() < deadline, f"a request keeps failing: {error}"
        await asyncio.sleep(0.05)


async def rounds():
    for number in itertools.count(1):
        if time.monotonic() > END:
            return
        yield number
        await asyncio.sleep(0.1)


async def retried_increment(etcd):
    """Repeats an increment after an error, although it may have taken effect."""
    tx = etcd.transactions

    async def increment(receipt):
        found = await etcd.get(b"counter")
        if REPAIRED and await etcd.get(receipt):
            return True
        value, revision = (int(found.value), found.mod_revision) if found else (0, 0)
        writes = [tx.put(b"counter", b"%d" % (value + 1)), tx.put(receipt, b"")]
        return (await etcd.transaction([tx.mod(b"counter") == revision], writes, []))[0]

    async for number in rounds():
        while not await retry(lambda: increment(b"receipts/%d" % number)):
            pass
        value = int((await retry(lambda: etcd.get(b"counter"))).value)
        assert value == number, f"the counter is {value} after {number} increments"


async def check_mirror(etcd, reads_again, keeps_revision):
    mirror = set()

    async def follow():
        revision = None
        while True:
            try:
                if revision is None:
                    found = await etcd.get_prefix(b"items/")
                    mirror.update(pair.key for pair in found)
                    revision = start = found.header.revision + 1
                async for event in await etcd.watch_prefix(b"items/", start_revision=start):
                    mirror.add(event.kv.key)
                    revision = event.kv.mod_revision + 1
            except RevisionCompactedError:
                revision = None if reads_again else revision
            except (ClientError, rpc.AioRpcError):
                pass
            start = revision if keeps_revision else None
            await asyncio.sleep(0.1)

    async def expect(key):
        deadline = time.monotonic() + PATIENCE
        while key not in mirror:
            assert time.monotonic() < deadline, f"the mirror lacks {key}"
            await asyncio.sleep(0.2)

    follower = asyncio.create_task(follow())
    async with asyncio.TaskGroup() as checks:
        async for number in rounds():
            key = b"items/%d" % number
            await retry(lambda: etcd.put(key, b""))
            checks.create_task(expect(key))
    follower.cancel()


async def ignored_compaction(etcd):
    """Requests a compacted revision again and again."""
    await check_mirror(etcd, reads_again=REPAIRED, keeps_revision=True)


async def forgotten_revision(etcd):
    """Resumes a broken watch at the current revision, and so misses events."""
    await check_mirror(etcd, reads_again=True, keeps_revision=REPAIRED)


async def ignored_lease(etcd):
    """Keeps working after the lease of its lock has expired."""
    tx = etcd.transactions

    async def keep_alive(lease):
        while True:
            with suppress(ClientError):
                await etcd.refresh_lease(lease.id)
            await asyncio.sleep(0.5)

    async def work(token):
        fence = [tx.create(b"lock") == token] if REPAIRED else []
        write = [tx.get(b"result"), tx.put(b"result", b"%d" % token)]
        async for step in rounds():
            is_held, results = await retry(lambda: etcd.transaction(fence, write, []))
            if not is_held or step == 80:
                return
            for value, _ in results[0]:
                assert int(value) <= token, f"holder {token} has written after its successor {int(value)}"

    async def worker():
        async for _ in rounds():
            lease = await retry(lambda: etcd.lease(3))
            with suppress(ClientError):
                await etcd.transaction([tx.create(b"lock") == 0], [tx.put(b"lock", b"", lease=lease)], [])
            lock = await retry(lambda: etcd.get(b"lock"))
            if lock and lock.lease == lease.id:
                refresher = asyncio.create_task(keep_alive(lease))
                await work(lock.create_revision)
                refresher.cancel()
            with suppress(ClientError):
                await etcd.revoke_lease(lease.id)

    await asyncio.gather(worker(), worker())


async def stale_token(etcd):
    """Logs in once, and keeps that token forever."""
    await etcd.connect()
    auth = rpc.AuthStub(etcd.channel)
    await auth.UserAdd(rpc.AuthUserAddRequest(name="root", password="secret"))
    await auth.UserGrantRole(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    await auth.AuthEnable(rpc.AuthEnableRequest())
    root = connect(username="root", password="secret")

    async def beat(rejections):
        try:
            await root.put(b"heartbeat", b"")
        except UnauthenticatedError as error:
            assert next(rejections) < 5, f"a request keeps failing: {error}"
            if REPAIRED:
                await root.close()  # The next call logs in.
            raise

    async for _ in rounds():
        rejections = itertools.count()
        await retry(lambda: beat(rejections))


async def main():
    # aetcd can swallow the cancellation of a watching task, and an orderly exit would then wait forever.
    try:
        await globals()[NAME](connect())
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


asyncio.run(main())
