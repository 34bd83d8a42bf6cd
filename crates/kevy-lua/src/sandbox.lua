-- What scripts see of Lua (https://redis.io/docs/latest/develop/programmability/lua-api/). Runs once per state, with what the
-- host provides in a table, and returns what the host needs back. All that scripts can reach is read-only, so they share nothing.

local host = ...
local protect, collect = host.protect, collectgarbage

local KEPT = {
    '_G', '_VERSION', 'assert', 'coroutine', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'load', 'loadstring', 'math', 'next',
    'pairs', 'pcall', 'rawequal', 'rawget', 'rawset', 'select', 'setmetatable', 'string', 'table', 'tonumber', 'tostring',
    'type', 'unpack', 'xpcall',
}

local is_kept = {}
for _, name in next, KEPT do
    is_kept[name] = true
end
for name in next, _G do
    if not is_kept[name] then
        _G[name] = nil
    end
end

for name, library in next, host.libraries do
    _G[name] = library
end
server = redis
math.random, math.randomseed = host.random, host.randomseed

-- A script must not stop or slow the collector.
function collectgarbage(option)
    if option == nil or option == 'collect' or option == 'count' or option == 'step' then
        return collect(option or 'collect')
    end
    return 0
end

local strict = protect({ __index = host.missing })
protect(getmetatable(''))
setmetatable(_G, strict)
for _, value in next, _G do
    protect(value)
end

local function_metatable = {}
local while_loading = protect(setmetatable(host.redis_while_loading, strict))
return {
    -- Lua makes these strings outside of any protected call, where a lack of memory ends the process, unless they exist.
    messages = { 'C stack overflow', 'error in error handling', 'cannot resume non-suspended coroutine' },
    function_metatable = function_metatable,
    function_globals = protect(setmetatable({}, function_metatable)),
    loading_globals = protect(setmetatable({ redis = while_loading, server = while_loading }, strict)),
}
