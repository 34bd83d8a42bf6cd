<?php
// phpredis writes through failovers, and prints each key that was acknowledged.
// usage: php writer.php phpredis-sentinel|phpredis-cluster PORT...
// As a web application does, it makes a new client after an error. A write that fails is not repeated.
declare(strict_types=1);

const HOST = '127.0.0.1';
const WRITES = 10000;
const PAUSE_MICROSECONDS = 20000;

/** @param int[] $ports */
function connect(string $name, array $ports): Redis|RedisCluster
{
    shuffle($ports);
    if ($name === 'phpredis-cluster') {
        return new RedisCluster(null, array_map(fn (int $port): string => HOST . ":$port", $ports));
    }
    [$host, $port] = (new RedisSentinel(HOST, $ports[0]))->getMasterAddrByName('mymaster');
    $client = new Redis();
    $client->connect($host, (int) $port);
    return $client;
}

$name = $argv[1];
$client = null;
for ($number = 0; $number < WRITES; $number++) {
    try {
        $client ??= connect($name, array_map('intval', array_slice($argv, 2)));
        $client->set("$name:$number", 'v') === true or throw new RuntimeException('refused');
        echo "$name:$number\n";
    } catch (Throwable $error) {
        fwrite(STDERR, "$name:$number {$error->getMessage()}\n");
        $client = null;
    }
    usleep(PAUSE_MICROSECONDS);
}
