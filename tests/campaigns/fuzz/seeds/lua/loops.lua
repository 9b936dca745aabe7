local sum, list = 0, {1, 'a\n', true}
for i = 10, 1, -2 do sum = sum + i * 0x10 % 3 / 1e5 end
for i, key in ipairs(KEYS) do list = {list, key .. sum, #ARGV} end
while sum < 100 and sum ~= 7 or false do sum = sum + 1 if sum >= 50 then break end end
--[[ A list of results. ]]
return {list, tostring(sum), tonumber(ARGV[2]), type(list), redis.call('mget', unpack(KEYS))}
