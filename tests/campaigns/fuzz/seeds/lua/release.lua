-- Releases a lock.
local holder = redis.call("get", KEYS[1])
if not holder then return nil elseif ARGV[1] == holder then return redis.call("del", KEYS[1]) else return 0 end
