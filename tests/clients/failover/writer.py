"""A stock Python client writes through failovers, and prints each key that was acknowledged.

usage: writer.py redis-py-sentinel|redis-py-cluster|glide-cluster PORT...

It makes one client and keeps it. A write that fails is not repeated.
"""

import asyncio
import sys

from glide import GlideClusterClient, GlideClusterClientConfiguration, Logger, LogLevel, NodeAddress
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import Sentinel

HOST = "127.0.0.1"
WRITES = 10_000
PAUSE_SECONDS = 0.02


async def connect(name, ports):
    """Returns the function that sets a key."""
    if name == "glide-cluster":
        # It would log to the standard output.
        Logger.set_logger_config(LogLevel.OFF)
        config = GlideClusterClientConfiguration([NodeAddress(HOST, port) for port in ports])
        return (await GlideClusterClient.create(config)).set
    if name == "redis-py-cluster":
        client = RedisCluster(startup_nodes=[ClusterNode(HOST, port) for port in ports])
    else:
        client = Sentinel([(HOST, port) for port in ports]).master_for("mymaster")

    async def write(key, value):
        client.set(key, value)

    return write


async def main(name, ports):
    write = await connect(name, ports)
    for number in range(WRITES):
        key = f"{name}:{number}"
        try:
            await write(key, "v")
            print(key, flush=True)
        except Exception as error:
            print(key, repr(error), file=sys.stderr, flush=True)
        await asyncio.sleep(PAUSE_SECONDS)


asyncio.run(main(sys.argv[1], [int(port) for port in sys.argv[2:]]))
