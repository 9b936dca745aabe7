-- Releases a lock.
if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) elseif not a then return 0 else return nil end
