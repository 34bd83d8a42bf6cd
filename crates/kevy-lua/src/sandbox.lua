-- Builds the environment of scripts (https://redis.io/docs/latest/develop/programmability/lua-api/), once per state. Rust passes
-- in its functions, and gets back the tables that it needs. Every shared table is read-only, so scripts share no state.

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
    -- Keep these strings interned. Lua would otherwise allocate them outside a protected call, where running
    -- out of memory ends the process.
    messages = { 'C stack overflow', 'error in error handling', 'cannot resume non-suspended coroutine' },
    function_metatable = function_metatable,
    function_globals = protect(setmetatable({}, function_metatable)),
    loading_globals = protect(setmetatable({ redis = while_loading, server = while_loading }, strict)),
}
