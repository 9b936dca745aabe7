<?php
// A worker for contention.py that uses Laravel's locks: php worker.php URL
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\RedisStore;
use Illuminate\Redis\RedisManager;

function seconds(): float
{
    return hrtime(true) / 1e9;
}

while (true) {
    $asked = seconds();
    try {
        // Like each request of a web application, each attempt has a connection of its own.
        $cache = new RedisStore(new RedisManager(null, 'phpredis', ['default' => ['url' => $argv[1]]]));
        $cache->lock('job', (int) getenv('TTL'))->get(function () use ($asked) {
            $began = seconds();
            usleep(20_000);
            $line = sprintf("%d %.6f %.6f %.6f\n", getmypid(), $asked, $began, seconds());
            file_put_contents(getenv('HOLDS'), $line, FILE_APPEND);
        });
    } catch (RedisException $error) {
        fwrite(STDERR, $error->getMessage() . "\n");
    }
    usleep(random_int(0, 50_000));
}
