local a, b = redis.status_reply(ARGV[3]), redis.error_reply(ARGV[1])
for i = 1, 2 do a = {a, a, redis.pcall('none').err, redis.call('set').ok} end
return b
