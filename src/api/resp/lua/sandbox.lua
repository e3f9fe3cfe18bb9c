-- Turns a new interpreter into the environment of a script. The argument is the table of Rust functions from `mod.rs`.
-- The chunk returns two functions: one runs a script, and the other prepares the interpreter for the next run.
local natives = ...

local error, rawget, select, tonumber, tostring, type = error, rawget, select, tonumber, tostring, type
local raw_pcall, raw_unpack = pcall, unpack
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local rep, sub = string.rep, string.sub
local find, is_stopped = natives.find, natives.is_stopped

-- These load code, reach other environments, write to the node's output, or run code that the hook cannot interrupt.
for _, name in ipairs({
  "collectgarbage", "coroutine", "dofile", "getfenv", "load", "loadfile", "loadstring", "module", "newproxy", "print",
  "require", "setfenv",
}) do
  _G[name] = nil
end
string.dump, string.gfind, table.foreach, table.foreachi = nil, nil, nil, nil
-- The C library's generator is shared by the whole process, and starts with the same state on every node.
math.random, math.randomseed = natives.random, natives.randomseed

-- Errors -------------------------------------------------------------------------------------------------------------

-- Converts an error from a Rust function to a string, without its prefix and stack trace.
local function plain_error(problem)
  if type(problem) ~= "userdata" then return problem end
  local _, _, line = find(tostring(problem), "^([^\n]*)")
  local _, prefix_end = find(line, "^%a+ error: ")
  return sub(line, (prefix_end or 0) + 1)
end

local function caught(is_ok, ...)
  if is_ok then return true, ... end
  if is_stopped() then error("the script was stopped", 0) end
  local problem = plain_error((...))
  if type(problem) == "string" and not natives.may_catch(problem) then error(problem, 0) end
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then problem = rawget(problem, "err") end
  return false, problem
end

function pcall(body, ...)
  return caught(raw_pcall(body, ...))
end

-- The handler runs after the stack has unwound, because Lua disables the hook in a handler of the hook's own error.
function xpcall(body, handler)
  local function handled(is_ok, ...)
    if is_ok then return true, ... end
    return false, (select(2, caught(raw_pcall(handler, ...))))
  end
  return handled(caught(raw_pcall(body)))
end

-- Tables -------------------------------------------------------------------------------------------------------------

-- The C functions loop over every index in a range, even if the table has no such entries.
local INDEX_MAX = 2 ^ 24

local function index(value, default)
  local number = value == nil and default or tonumber(value)
  if not (number and number >= -INDEX_MAX and number <= INDEX_MAX) then error("table index out of range", 3) end
  return number
end

function unpack(list, first, last)
  return raw_unpack(list, index(first, 1), index(last, #list))
end

function table.insert(list, ...)
  if select("#", ...) > 1 then
    index(#list)
    index((...))
  end
  return insert(list, ...)
end

function table.remove(list, position)
  return remove(list, index(position, index(#list)))
end

-- Every comparison executes instructions, so that the hook can interrupt it.
function table.sort(list, is_less)
  index(#list)
  sort(list, is_less and function(a, b) return (is_less(a, b)) end or function(a, b) return a < b end)
end

-- Strings ------------------------------------------------------------------------------------------------------------

function string.rep(text, count)
  return text == "" and "" or rep(text, count)
end

-- The C pattern matcher can backtrack for years. The other pattern functions build on the interruptible `find`.
string.find = find

local function as_string(value)
  return sub(value, 1)
end

local function captures(text, first, last, ...)
  if not first then return nil end
  if select("#", ...) == 0 then return sub(text, first, last) end
  return ...
end

function string.match(text, pattern, start)
  return captures(text, find(text, pattern, start))
end

function string.gmatch(text, pattern)
  text = as_string(text)
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
  local at = 1
  local function advance(first, last, ...)
    at = first and (last >= first and last or first) + 1 or #text + 2
    return captures(text, first, last, ...)
  end
  return function()
    if at <= #text + 1 then return advance(find(text, pattern, at)) end
  end
end

-- Replaces %0 to %9 in a template by the whole match and its captures.
local function expand(template, whole, ...)
  local parts, at = {}, 1
  while true do
    local percent = find(template, "%", at, true)
    if not percent then return concat(parts) .. sub(template, at) end
    local code = sub(template, percent + 1, percent + 1)
    local number = tonumber(code)
    if number and number > select("#", ...) then error("invalid capture index", 0) end
    parts[#parts + 1] = sub(template, at, percent - 1)
    parts[#parts + 1] = number and (select(number + 1, whole, ...)) or code
    at = percent + 2
  end
end

local function substitute(replacement, whole, ...)
  local value
  if type(replacement) == "table" then
    value = replacement[(...)]
  elseif type(replacement) == "function" then
    value = replacement(...)
  else
    value = expand(replacement, whole, ...)
  end
  if value and type(value) ~= "string" and type(value) ~= "number" then
    error("invalid replacement value (a " .. type(value) .. ")", 0)
  end
  return value or whole
end

function string.gsub(text, pattern, replacement, count_max)
  text = as_string(text)
  count_max = tonumber(count_max) or #text + 1
  if sub(pattern, 1, 1) == "^" and count_max > 1 then count_max = 1 end
  local parts, count, copied, at = {}, 0, 0, 1
  local function replace(first, last, ...)
    if not first then return false end
    if first > copied + 1 then parts[#parts + 1] = sub(text, copied + 1, first - 1) end
    parts[#parts + 1] = substitute(replacement, sub(text, first, last), captures(text, first, last, ...))
    count, copied, at = count + 1, last, (last >= first and last or first) + 1
    return true
  end
  while count < count_max and at <= #text + 1 and replace(find(text, pattern, at)) do end
  parts[#parts + 1] = sub(text, copied + 1)
  return concat(parts), count
end

-- Redis's libraries --------------------------------------------------------------------------------------------------

-- Each run brings the Rust function that executes its commands.
local run_command

-- Calls with up to four arguments share this table.
local few = { false, false, false, false }

local function call(...)
  local count = select("#", ...)
  if count > 4 then return run_command({ ... }, count) end
  few[1], few[2], few[3], few[4] = ...
  local reply = run_command(few, count)
  few[1], few[2], few[3], few[4] = false, false, false, false
  return reply
end

redis = {
  pcall = call,
  call = function(...)
    local reply = call(...)
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  error_reply = function(text)
    text = sub(text, sub(text, 1, 1) == "-" and 2 or 1)
    return { err = find(text, " ", 1, true) and text or "ERR " .. text }
  end,
  status_reply = function(text) return { ok = as_string(text) } end,
  sha1hex = natives.sha1hex,
  setresp = function(version)
    if version ~= 2 then error("scripts receive replies in RESP2 only", 2) end
  end,
  -- Effects are always what is replicated.
  replicate_commands = function() return true end,
  set_repl = function(targets)
    if targets ~= 3 then error("every write of a script is replicated, so only redis.REPL_ALL is accepted", 2) end
  end,
  REDIS_VERSION = natives.version, REDIS_VERSION_NUM = natives.version_number,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  -- Scripts cannot write to the node's log.
  log = function() end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}

cjson = { encode = natives.encode, decode = natives.decode, null = natives.null }

-- State between runs ---------------------------------------------------------------------------------------------------

local globals, getmetatable, next, rawequal, rawset = _G, getmetatable, next, rawequal, rawset
local ipairs, checked_unpack, count_equal = ipairs, unpack, natives.count_equal

-- A copy of each table that every run can reach. A script cannot reach the upvalues of any function.
local originals = {}

local function remember(shared)
  local entries = {}
  for key, value in next, shared do entries[key] = value end
  originals[shared] = { entries = entries, count = count_equal(shared, entries), metatable = getmetatable(shared) }
end

local function is_unchanged(shared, original)
  return count_equal(shared, original.entries) == original.count and rawequal(getmetatable(shared), original.metatable)
end

-- Removes the inputs of a run. Returns false if the run has changed a shared table.
local function reset()
  rawset(globals, "KEYS", nil)
  rawset(globals, "ARGV", nil)
  for shared, original in next, originals do
    if not is_unchanged(shared, original) then return false end
  end
  return true
end

setmetatable(_G, {
  __index = function(_, name)
    local library = type(name) == "string" and natives.library(name, ipairs, select, checked_unpack)
    if library then
      remember(library)
      local original = originals[globals]
      original.entries[name] = library
      original.count = count_equal(original.entries, original.entries)
      return rawset(globals, name, library)[name]
    end
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
  __newindex = function() error("Attempt to modify a readonly table", 2) end,
  __metatable = false,
})

remember(getmetatable(""))
for _, value in next, globals do
  if type(value) == "table" then remember(value) end
end

local function protected_call(script, command)
  run_command = command
  local is_ok, value = raw_pcall(script)
  if is_ok then return true, value end
  return false, plain_error(value)
end

return protected_call, reset
