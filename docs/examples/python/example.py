import socket
import sys
import time

from coordination import Lock, follow

match sys.argv[1:]:
    case ["lock", name, steps]:
        with Lock(name, socket.gethostname()) as lock:
            for step in range(int(steps)):
                lock.check()
                print(f"token {lock.token}, step {step}", flush=True)
                time.sleep(1)  # Your work.
                lock.put(f"{name}-result", f"token {lock.token}")
    case ["elect", name, value]:
        with Lock(name, value) as leadership:
            while True:
                leadership.check()
                print(f"{value} leads", flush=True)
                time.sleep(1)  # Your work.
    case ["leader", name]:
        for candidates in follow(f"{name}/", nested=False):
            print(next(iter(candidates.values()), "nobody"), flush=True)
    case ["config", prefix]:
        for config in follow(prefix):
            print(*(f"{key}={value}" for key, value in config.items()), flush=True)
    case _:
        sys.exit("usage: lock NAME STEPS | elect NAME VALUE | leader NAME | config PREFIX")
