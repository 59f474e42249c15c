-- Removes what an operator has seen of the lock KEYS[1], and nothing that came later.
-- ARGV[1] is the lock-delay in ms that may be cut short. The other arguments are the tokens of the holders.
redis.setresp(3)
local reply = redis.pcall('LOCK.INFO', KEYS[1])
if reply == nil then
  return 'free'
elseif reply.err then
  -- A key of another type counts as a lock that somebody else holds.
  return reply.err:find('^WRONGTYPE') and 'taken' or reply
end
local lock = reply.map

local is_shown = {}
for at = 2, #ARGV do
  is_shown[tonumber(ARGV[at])] = true
end
local shown = {}
for _, holder in ipairs(lock.holders) do
  if is_shown[holder.map.token] then
    table.insert(shown, holder.map)
  end
end

if #shown == #lock.holders and (lock.delayed or 0) <= tonumber(ARGV[1]) then
  -- Unlike call, pcall leaves an error as the command gave it.
  local deleted = redis.pcall('DEL', KEYS[1])
  return deleted == 1 and 'broken' or deleted
end
for _, holder in ipairs(shown) do
  local released = redis.pcall('LOCK.RELEASE', KEYS[1], holder.owner, holder.token)
  if released ~= 1 then
    return released
  end
end
if #shown > 0 then
  return 'partly'
end
return #lock.holders > 0 and 'taken' or 'delayed'
