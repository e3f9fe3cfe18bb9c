-- Builds `bit`, `cmsgpack` or `struct` from its Rust functions, when a script first names the library.
-- Rust can refer to only a few thousand values at once, so lists of arguments and results travel as a table and a count.
-- The chunk uses no global variable, because the script may have replaced one, and the library outlives its run.
local name, natives, ipairs, select, unpack = ...

local function spread(values, count)
  return unpack(values, 1, count)
end

if name == "bit" then
  for _, operation in ipairs({ "band", "bor", "bxor" }) do
    local apply = natives[operation]
    natives[operation] = function(first, ...)
      local result = natives.tobit(first)
      for at = 1, select("#", ...) do result = apply(result, (select(at, ...))) end
      return result
    end
  end
  return natives
end

if name == "struct" then
  return {
    pack = function(format, ...) return natives.pack(format, { ... }) end,
    unpack = function(format, data, position) return spread(natives.unpack(format, data, position or 1)) end,
    size = natives.size,
  }
end

local function unpack_limit(data, limit, offset)
  offset = offset or 0
  if limit == 0 and offset == 0 then return spread(natives.unpack(data, 2 ^ 31, 0)) end
  local values, count, next_offset = natives.unpack(data, limit, offset)
  return next_offset, spread(values, count)
end

return {
  pack = function(...) return natives.pack({ ... }, select("#", ...)) end,
  unpack = function(data) return unpack_limit(data, 0, 0) end,
  unpack_one = function(data, offset) return unpack_limit(data, 1, offset) end,
  unpack_limit = unpack_limit,
}
