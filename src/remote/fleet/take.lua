-- Takes one request from each bucket, or from none if a limit that is enforced has no room. The rules are those of `Bucket` in
-- core/rate.rs.
--
-- KEYS: the buckets. ARGV: for each of them the nanoseconds between two requests, those of a burst, and 1 if the limit only
-- observes. Returns for each the nanoseconds that were used before.
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local used, refused = {}, false
for i, key in ipairs(KEYS) do
  local interval, burst = tonumber(ARGV[3 * i - 2]), tonumber(ARGV[3 * i - 1])
  local debt, at, before = string.match(redis.call('GET', key) or '', '^(%d+) (%d+) (%d+)$')
  if debt then
    -- Another primary may have an earlier clock.
    debt = math.max(debt - math.abs(now - at) * 1000, 0)
    -- The same number of requests under another rate.
    if tonumber(before) ~= interval then debt = math.floor(debt * interval / before) end
  end
  used[i] = math.min(debt or 0, burst)
  refused = refused or (used[i] + interval > burst and ARGV[3 * i] ~= '1')
end
for i, key in ipairs(KEYS) do
  local interval, burst = tonumber(ARGV[3 * i - 2]), tonumber(ARGV[3 * i - 1])
  local after = used[i] + interval
  if not refused and after <= burst then
    local value = string.format('%.0f %.0f %.0f', after, now, interval)
    redis.call('SET', key, value, 'PX', string.format('%.0f', math.ceil(after / 1000000)))
  end
end
return used
