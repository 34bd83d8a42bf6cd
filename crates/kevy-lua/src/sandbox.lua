-- What scripts see of Lua (https://redis.io/docs/latest/develop/programmability/lua-api/). Runs once per state, with the
-- host's functions in a table, and returns what the host needs back.
--
-- Tables that nobody may change are shown through empty proxies, so that scripts share nothing but what is given to them.

local host = ...

local error, getmetatable, loadstring, next, pcall, rawget, rawset = error, getmetatable, loadstring, next, pcall, rawget, rawset
local setfenv, setmetatable, tostring, type, unpack = setfenv, setmetatable, tostring, type, unpack
local xpcall = xpcall
local byte, concat, insert, collect = string.byte, table.concat, table.insert, collectgarbage
local resume = coroutine.resume

local READONLY = 'Attempt to modify a readonly table'
-- Where this file's own functions are defined.
local SELF = '=sandbox'

-- ---- tables that nobody may change -----------------------------------------------------------------------------------

-- For each proxy, what it shows, and what getmetatable says of it.
local shown_by, metatable_of = {}, {}

local function deny()
    error(READONLY, 2)
end

local function protect(shown)
    local proxy = setmetatable({}, { __index = shown, __newindex = deny })
    shown_by[proxy] = shown
    return proxy
end

local function copy(table)
    local copied = {}
    for name, value in next, table do
        copied[name] = value
    end
    return copied
end

-- ---- errors of the host ----------------------------------------------------------------------------------------------

-- An error as scripts see it: those of the host become tables or texts.
local function translate(fault)
    if type(fault) == 'userdata' then
        return host.fault(fault)
    end
    return fault
end

-- Of a call that failed under pcall only the text is told, as by Redis.
local function text_of(fault)
    fault = translate(fault)
    if type(fault) == 'table' and fault.err ~= nil then
        return fault.err
    end
    return fault
end

local function after_pcall(ok, first, ...)
    if ok then
        return true, first, ...
    end
    return false, text_of(first)
end

local function after_resume(ok, ...)
    if ok then
        return true, ...
    end
    return false, translate((...))
end

-- ---- what replaces functions of Lua ----------------------------------------------------------------------------------

local environment = {}

local function load_text(text, name)
    if type(text) == 'string' and byte(text, 1) == 27 then
        return nil, 'bad header in precompiled chunk'
    end
    local chunk, fault = loadstring(text, name)
    if chunk then
        setfenv(chunk, environment)
    end
    return chunk, fault
end

local replaced = {
    pcall = function(...)
        return after_pcall(pcall(...))
    end,
    xpcall = function(call, handle)
        return xpcall(call, function(fault)
            return handle(translate(fault))
        end)
    end,
    getmetatable = function(value)
        if type(value) == 'string' then
            return metatable_of['']
        elseif shown_by[value] then
            return metatable_of[value]
        end
        return getmetatable(value)
    end,
    setmetatable = function(value, metatable)
        if shown_by[value] then
            error(READONLY, 0)
        end
        return setmetatable(value, metatable)
    end,
    rawset = function(value, key, new)
        if shown_by[value] then
            error(READONLY, 0)
        end
        return rawset(value, key, new)
    end,
    rawget = function(value, key)
        return rawget(shown_by[value] or value, key)
    end,
    pairs = function(value)
        local shown = shown_by[value]
        if shown then
            return next, copy(shown), nil
        elseif type(value) ~= 'table' then
            error("bad argument #1 to 'pairs' (table expected, got " .. type(value) .. ')', 2)
        end
        return next, value, nil
    end,
    next = function(value, key)
        return next(shown_by[value] or value, key)
    end,
    load = function(read, name)
        if type(read) ~= 'function' then
            error("bad argument #1 to 'load' (function expected, got " .. type(read) .. ')', 2)
        end
        local pieces, piece = {}, read()
        while type(piece) == 'string' and piece ~= '' do
            pieces[#pieces + 1] = piece
            piece = read()
        end
        return load_text(concat(pieces), name or '=(load)')
    end,
    loadstring = load_text,
    -- The host can take only so many strings at once.
    unpack = function(list, first, last)
        local count = (last or #list) - (first or 1)
        if count >= 7000 then
            for index = first or 1, last or #list do
                if type(list[index]) ~= 'number' then
                    error('too many results to unpack', 2)
                end
            end
        end
        if first or last then
            return unpack(list, first, last)
        end
        return unpack(list)
    end,
    collectgarbage = function(option)
        if option == nil or option == 'collect' or option == 'count' or option == 'step' then
            return collect(option or 'collect')
        end
        return 0
    end,
}

local KEPT = {
    '_VERSION', 'assert', 'error', 'gcinfo', 'ipairs', 'rawequal', 'select', 'tonumber', 'tostring', 'type',
}

-- ---- globals ---------------------------------------------------------------------------------------------------------

local function missing(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local visible = {}
for _, name in next, KEPT do
    visible[name] = _G[name]
end
for name, value in next, replaced do
    visible[name] = value
end
local tables = { string = string, table = copy(table), math = copy(math), coroutine = copy(coroutine) }
tables.table.insert = function(list, ...)
    if shown_by[list] then
        error(READONLY, 0)
    end
    return insert(list, ...)
end
tables.math.random, tables.math.randomseed = host.random, host.randomseed
tables.coroutine.resume = function(coroutine, ...)
    return after_resume(resume(coroutine, ...))
end
for name, value in next, host.libraries do
    tables[name] = value
end
tables.redis = host.redis
for name, value in next, tables do
    visible[name] = protect(value)
end
visible._G = environment
setmetatable(visible, { __index = missing })

setmetatable(environment, { __index = visible, __newindex = deny })
shown_by[environment] = visible
metatable_of[environment] = protect({ __index = missing })
metatable_of[''] = protect({ __index = visible.string })

-- Functions see the globals of scripts while they run, but little while their library is loaded.
local while_loading = setmetatable({}, { __index = missing })
local redis_while_loading = setmetatable(host.redis_while_loading, { __index = missing })
while_loading.redis = protect(redis_while_loading)
local of_functions = { __index = visible, __newindex = deny }
local function_environment = setmetatable({}, of_functions)
shown_by[function_environment] = visible
metatable_of[function_environment] = metatable_of[environment]

-- ---- running ---------------------------------------------------------------------------------------------------------

-- Tells with an error where it was raised.
local function handle(fault)
    -- Between this function and what failed is one of the host's, which calls it.
    local level = 3
    local what, source, line = host.place(level)
    if what == 'C' then
        level = level + 1
        what, source, line = host.place(level)
    end
    while source == SELF do
        level = level + 1
        what, source, line = host.place(level)
    end
    return { fault, source, line }
end

return {
    environment = environment,
    function_environment = function_environment,
    visible = visible,
    set_loading = function(loading)
        of_functions.__index = loading and while_loading or visible
    end,
    run = function(chunk)
        return xpcall(chunk, handle)
    end,
    call = function(callback, keys, arguments)
        return xpcall(function()
            return callback(keys, arguments)
        end, handle)
    end,
}
