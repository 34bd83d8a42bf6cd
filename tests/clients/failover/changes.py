"""redis-py follows the changes of the key `list` on any member, and prints each effect.

usage: changes.py CURSOR PORT...
"""

import itertools
import json
import sys
import time

import redis

CALLS = 10_000

cursor, *ports = sys.argv[1:]
members = itertools.cycle(
    [redis.Redis(port=int(port), host="127.0.0.1", protocol=3, decode_responses=True) for port in ports]
)
member = next(members)
for _ in range(CALLS):
    try:
        cursor, events = member.execute_command("CHANGES", cursor, "PREFIX", "list", "BLOCK", 500)
    except redis.RedisError as error:
        print(error, file=sys.stderr)
        member = next(members)
        time.sleep(0.1)
        continue
    for event in events:
        print(json.dumps({"effect": event["effect"]}), flush=True)
